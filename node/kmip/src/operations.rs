//! The operations of a batch (§4). Each that touches an object is a call of the service, with its own audit record.

use crate::attributes::{self, Attribute};
use crate::failure::{Reason, Result};
use crate::message::{MINOR_MAX, protocol_version};
use crate::tags::Tag;
use crate::ttlv::Item;
use crate::{crypto, locate, managed_object};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::ObjectId;
use claviger_core::object::{ObjectKind, ObjectMetadata, ObjectPath, ObjectRecord};
use claviger_server::service::{NewObjectRequest, RequestContext};
use claviger_server::{Session, call};

/// Defines the operations, each with its number and the first minor version that has it.
macro_rules! operations {
    ($($name:ident $number:literal $since:literal,)+) => {
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub(crate) enum Operation { $($name = $number),+ }

        const OPERATIONS: &[(Operation, u32)] = &[$((Operation::$name, $since)),+];
    };
}

operations! {
    Create 0x01 0, Register 0x03 0, Locate 0x08 0, Get 0x0a 0, GetAttributes 0x0b 0, GetAttributeList 0x0c 0,
    AddAttribute 0x0d 0, ModifyAttribute 0x0e 0, DeleteAttribute 0x0f 0, Activate 0x12 0, Revoke 0x13 0, Destroy 0x14 0,
    Query 0x18 0, DiscoverVersions 0x1e 1, Encrypt 0x1f 2, Decrypt 0x20 2, Mac 0x23 2, MacVerify 0x24 2,
    RngRetrieve 0x25 2, Hash 0x27 2,
}

impl Operation {
    pub fn of(batch_item: &Item) -> Option<Operation> {
        let number = batch_item.find(Tag::Operation)?.enumeration().ok()?;
        OPERATIONS.iter().map(|(operation, _)| *operation).find(|operation| *operation as u32 == number)
    }
}

/// PyKMIP registers an object under one of these if its caller gave no name. If that name is taken, the object gets none.
const PYKMIP_DEFAULT_NAMES: [&str; 7] =
    ["Symmetric Key", "Public Key", "Private Key", "Split Key", "X.509 Certificate", "Secret Data", "Opaque Object"];

pub(crate) type Payload = Result<Vec<Item>>;

/// State that the operations of one request share.
pub(crate) struct Batch<'a> {
    pub session: &'a Session,
    /// The request has version 1.`minor`.
    pub minor: u32,
    /// The user name of the credential. It chooses among the caller's tenants.
    pub user: Option<&'a str>,
    /// The object that an operation without a Unique Identifier is about.
    pub placeholder: Option<ObjectId>,
}

impl Batch<'_> {
    pub async fn run(&mut self, item: &Item) -> Payload {
        let operation = Operation::of(item);
        // Also after a failure: the next operation must not hit an earlier object in place of the one that was meant.
        if matches!(operation, None | Some(Operation::Create | Operation::Register | Operation::Locate)) {
            self.placeholder = None;
        }
        let unknown = || {
            Reason::OperationNotSupported.because("this server does not have that operation; Query lists those it has")
        };
        let (operation, req) = (operation.ok_or_else(unknown)?, item.field(Tag::RequestPayload)?.structure()?);
        for extension in item.all(Tag::MessageExtension) {
            if extension.optional(Tag::CriticalityIndicator, Item::boolean)? == Some(true) {
                return Err(Reason::FeatureNotSupported.because("this server knows no message extensions"));
            }
        }
        match operation {
            Operation::DiscoverVersions => Ok(discover_versions(req)),
            Operation::Query => Ok(query(req, self.minor)),
            Operation::Create => self.create(req).await,
            Operation::Register => self.register(req).await,
            Operation::Locate => locate::locate(self, req).await,
            Operation::Get => self.get(req).await,
            Operation::GetAttributes => self.get_attributes(req).await,
            Operation::GetAttributeList => self.get_attribute_list(req).await,
            Operation::AddAttribute => self.add_attribute(req).await,
            Operation::ModifyAttribute => self.modify_attribute(req).await,
            Operation::DeleteAttribute => self.delete_attribute(req).await,
            Operation::Activate => self.activate(req).await,
            Operation::Revoke => self.revoke(req).await,
            Operation::Destroy => self.destroy(req).await,
            Operation::Encrypt => crypto::encrypt(self, req).await,
            Operation::Decrypt => crypto::decrypt(self, req).await,
            Operation::Mac => crypto::mac(self, req, None).await,
            Operation::MacVerify => crypto::mac(self, req, Some(req.field(Tag::MacData)?.bytes()?)).await,
            Operation::RngRetrieve => crypto::random(self, req).await,
            Operation::Hash => crypto::hash(req),
        }
    }

    /// A malformed identifier becomes one that no object has, so that the call is authorized and recorded like any
    /// other.
    pub fn id(&self, req: &Item) -> Result<ObjectId> {
        match (req.find(Tag::UniqueIdentifier), self.placeholder) {
            (None, Some(id)) => Ok(id),
            _ => Ok(req.field(Tag::UniqueIdentifier)?.text()?.parse().unwrap_or(ObjectId([0; 16]))),
        }
    }

    pub async fn path(&self, ctx: &RequestContext, id: ObjectId) -> std::result::Result<ObjectPath, Error> {
        Ok(ObjectPath { tenant: self.session.service.object_tenant(ctx, self.user).await?, id })
    }

    pub async fn object(&self, req: &Item) -> Result<ObjectRecord> {
        let id = self.id(req)?;
        Ok(call!(self.session, GetObject, |service, ctx| service.get_object(ctx, self.path(ctx, id).await?).await)?.0)
    }

    async fn create(&mut self, req: &Item) -> Payload {
        let new = attributes::template(req, self.session.now())?;
        let (object, _) = call!(self.session, CreateObject, |service, ctx| {
            let tenant = service.object_tenant(ctx, self.user).await?;
            service.create_object(ctx, NewObjectRequest { tenant, new, request: None }).await
        })?;
        self.placeholder = Some(object.path.id);
        Ok(vec![Tag::ObjectType.enumeration(object.spec.kind as u32), identifier(object.path.id)])
    }

    async fn register(&mut self, req: &Item) -> Payload {
        let mut new = attributes::template(req, self.session.now())?;
        let mut unnamed = None;
        if matches!(&new.metadata.names[..], [name] if PYKMIP_DEFAULT_NAMES.contains(&name.as_str())) {
            let mut new = new.clone();
            new.metadata.names.clear();
            let material = managed_object::split(req, &mut new.spec)?;
            unnamed = Some((new, material));
        }
        let material = managed_object::split(req, &mut new.spec)?;
        let (object, _) = call!(self.session, RegisterObject, |service, ctx| {
            let tenant = service.object_tenant(ctx, self.user).await?;
            let register = |new, material| {
                service
                    .register_object(ctx, (NewObjectRequest { tenant: tenant.clone(), new, request: None }, material))
            };
            match (register(new, material).await, unnamed) {
                (Err(Error::InvalidRequest(InvalidRequest::AlreadyExists)), Some((new, material))) => {
                    register(new, material).await
                }
                (done, _) => done,
            }
        })?;
        self.placeholder = Some(object.path.id);
        Ok(vec![identifier(object.path.id)])
    }

    async fn get(&self, req: &Item) -> Payload {
        req.refuse(&[Tag::KeyWrappingSpecification, Tag::KeyCompressionType])?;
        let (id, format) = (self.id(req)?, req.optional(Tag::KeyFormatType, Item::enumeration)?);
        let ((object, material), _) = call!(self.session, ExportObject, |service, ctx| service
            .export_object(ctx, self.path(ctx, id).await?)
            .await)?;
        Ok(vec![
            Tag::ObjectType.enumeration(object.spec.kind as u32),
            identifier(id),
            managed_object::join(&object.spec, material, format)?,
        ])
    }

    async fn get_attributes(&self, req: &Item) -> Payload {
        let names = req.all(Tag::AttributeName).map(Item::text).collect::<Result<Vec<_>>>()?;
        let object = self.object(req).await?;
        let mut found = attributes::of(&object, self.minor);
        found.retain(|one| names.is_empty() || names.contains(&one.name));
        found.sort_by_key(|one| names.iter().position(|name| *name == one.name));
        Ok([identifier(object.path.id)].into_iter().chain(found.into_iter().map(Attribute::into_item)).collect())
    }

    async fn get_attribute_list(&self, req: &Item) -> Payload {
        let object = self.object(req).await?;
        let first = attributes::of(&object, self.minor).into_iter().filter(|one| one.index == 0);
        Ok([identifier(object.path.id)].into_iter().chain(first.map(|one| Tag::AttributeName.text(one.name))).collect())
    }

    async fn add_attribute(&self, req: &Item) -> Payload {
        let attribute = Attribute::parse(req.field(Tag::Attribute)?)?;
        if attribute.activates(self.session.now()) {
            return Ok([self.activate(req).await?, vec![attribute.into_item()]].concat());
        }
        let stored = attribute.stored()?;
        let object = self.update(req, |metadata| {
            stored.add_to(metadata);
            Ok(())
        });
        let object = object.await?;
        let added = attributes::of(&object, MINOR_MAX).into_iter().rfind(|one| one.name == attribute.name);
        Ok(vec![identifier(object.path.id), added.unwrap_or(attribute).into_item()])
    }

    async fn modify_attribute(&self, req: &Item) -> Payload {
        let attribute = Attribute::parse(req.field(Tag::Attribute)?)?;
        let stored = attribute.stored()?;
        let object = self.update(req, |metadata| stored.replace_in(metadata, attribute.index)).await?;
        Ok(vec![identifier(object.path.id), attribute.into_item()])
    }

    async fn delete_attribute(&self, req: &Item) -> Payload {
        let which =
            (req.field(Tag::AttributeName)?.text()?, req.optional(Tag::AttributeIndex, Item::integer)?.unwrap_or(0));
        let object = self.object(req).await?;
        let attribute = attributes::of(&object, MINOR_MAX).into_iter().find(|one| (one.name, one.index) == which);
        let attribute = attribute.ok_or_else(|| Reason::ItemNotFound.because("the object has no such attribute"))?;
        let stored = attribute.stored()?;
        self.update(req, |metadata| stored.remove_from(metadata)).await?;
        Ok(vec![identifier(object.path.id), attribute.into_item()])
    }

    async fn update(
        &self,
        req: &Item,
        edit: impl Fn(&mut ObjectMetadata) -> std::result::Result<(), InvalidRequest>,
    ) -> Result<ObjectRecord> {
        let id = self.id(req)?;
        let updated = call!(self.session, UpdateObject, |service, ctx| {
            service.update_object(ctx, (self.path(ctx, id).await?, None), edit).await
        });
        Ok(updated?.0)
    }

    async fn activate(&self, req: &Item) -> Payload {
        let id = self.id(req)?;
        call!(self.session, ActivateObject, |service, ctx| {
            service.activate_object(ctx, (self.path(ctx, id).await?, None)).await
        })?;
        Ok(vec![identifier(id)])
    }

    async fn revoke(&self, req: &Item) -> Payload {
        let (id, code) =
            (self.id(req)?, req.field(Tag::RevocationReason)?.field(Tag::RevocationReasonCode)?.enumeration()?);
        // Key Compromise, CA Compromise.
        let compromised = matches!(code, 2 | 3);
        call!(self.session, RevokeObject, |service, ctx| {
            service.revoke_object(ctx, (self.path(ctx, id).await?, compromised, None)).await
        })?;
        Ok(vec![identifier(id)])
    }

    async fn destroy(&self, req: &Item) -> Payload {
        let id = self.id(req)?;
        call!(self.session, DestroyObject, |service, ctx| {
            service.destroy_object(ctx, (self.path(ctx, id).await?, None)).await
        })?;
        Ok(vec![identifier(id)])
    }
}

pub(crate) fn identifier(id: ObjectId) -> Item {
    Tag::UniqueIdentifier.text(id)
}

fn discover_versions(req: &Item) -> Vec<Item> {
    let ours = (0..=MINOR_MAX).rev().map(protocol_version);
    ours.filter(|version| req.fields().is_empty() || req.fields().contains(version)).collect()
}

fn query(req: &Item, minor: u32) -> Vec<Item> {
    let [operations, objects, server] =
        [1, 2, 3].map(|function| req.fields().contains(&Tag::QueryFunction.enumeration(function)));
    let known = OPERATIONS.iter().filter(|(_, since)| operations && *since <= minor);
    let mut answer: Vec<Item> = known.map(|(operation, _)| Tag::Operation.enumeration(*operation as u32)).collect();
    answer.extend(ObjectKind::ALL.iter().filter(|_| objects).map(|kind| Tag::ObjectType.enumeration(*kind as u32)));
    answer.extend(server.then(|| Tag::VendorIdentification.text(concat!("Claviger ", env!("CARGO_PKG_VERSION")))));
    answer
}
