//! The operations of a batch (§4). Each operation that touches an object is a separate service call with its own audit record.

use crate::attributes::{self, ACTIVATION_DATE, Attribute};
use crate::failure::{Result, ResultReason};
use crate::message::{MINOR_MAX, protocol_version_item};
use crate::requested_attributes::{self, DIGEST};
use crate::tags::Tag;
use crate::ttlv::TtlvItem;
use crate::{crypto, key_pair, known_fields, locate, managed_object, rekey};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{Digest, ObjectId};
use claviger_core::object::{ObjectKind, ObjectMetadata, ObjectPath, ObjectRecord, ObjectState};
use claviger_core::policy::Operation;
use claviger_server::service::{NewObjectRequest, RequestContext};
use claviger_server::{Session, call};

/// Defines the operations. Each has its number, and the minor version of KMIP 1.x that introduced it.
macro_rules! operations {
    ($($name:ident $number:literal $since:literal,)+) => {
        #[derive(Clone, Copy, PartialEq, Eq)]
        pub(crate) enum KmipOperation { $($name = $number),+ }

        const OPERATIONS: &[(KmipOperation, u32)] = &[$((KmipOperation::$name, $since)),+];
    };
}

operations! {
    Create 0x01 0, CreateKeyPair 0x02 0, Register 0x03 0, Rekey 0x04 0,
    Locate 0x08 0, Get 0x0a 0, GetAttributes 0x0b 0, GetAttributeList 0x0c 0,
    AddAttribute 0x0d 0, ModifyAttribute 0x0e 0, DeleteAttribute 0x0f 0, Activate 0x12 0, Revoke 0x13 0, Destroy 0x14 0,
    Query 0x18 0, DiscoverVersions 0x1e 1, Encrypt 0x1f 2, Decrypt 0x20 2, Mac 0x23 2, MacVerify 0x24 2,
    RngRetrieve 0x25 2, Hash 0x27 2,
}

impl KmipOperation {
    pub fn from_batch_item(batch_item: &TtlvItem) -> Option<KmipOperation> {
        let number = batch_item.find_field(Tag::Operation)?.as_enumeration().ok()?;
        OPERATIONS.iter().map(|(operation, _)| *operation).find(|operation| *operation as u32 == number)
    }

    fn sets_placeholder(self) -> bool {
        matches!(self, Self::Create | Self::CreateKeyPair | Self::Register | Self::Rekey | Self::Locate)
    }

    /// Returns the service operation that implements this KMIP operation, if any.
    pub fn to_service_operation(self) -> Option<Operation> {
        Some(match self {
            Self::Create | Self::CreateKeyPair | Self::Rekey => Operation::CreateObject,
            Self::Register => Operation::RegisterObject,
            Self::Locate => Operation::ListObjects,
            Self::Get => Operation::ExportObject,
            Self::GetAttributes | Self::GetAttributeList => Operation::GetObject,
            Self::AddAttribute | Self::ModifyAttribute | Self::DeleteAttribute => Operation::UpdateObject,
            Self::Activate => Operation::ActivateObject,
            Self::Revoke => Operation::RevokeObject,
            Self::Destroy => Operation::DestroyObject,
            Self::Encrypt => Operation::EncryptRaw,
            Self::Decrypt => Operation::DecryptRaw,
            Self::Mac | Self::MacVerify => Operation::MacRaw,
            Self::RngRetrieve => Operation::GenerateRandomBytes,
            Self::Query | Self::DiscoverVersions | Self::Hash => return None,
        })
    }
}

/// The default names that PyKMIP sends if the application has not named an object. If such a name is already taken, the object is
/// registered without a name.
const PYKMIP_DEFAULT_NAMES: [&str; 7] =
    ["Symmetric Key", "Public Key", "Private Key", "Split Key", "X.509 Certificate", "Secret Data", "Opaque Object"];

pub(crate) type PayloadResult = Result<Vec<TtlvItem>>;

/// State that the operations of one request share.
pub(crate) struct BatchContext<'a> {
    pub session: &'a Session,
    /// The minor version of the request's protocol: KMIP 1.`minor`.
    pub minor: u32,
    /// The user name in the request's credential. It selects one of the caller's tenants.
    pub user: Option<&'a str>,
    /// The ID Placeholder: the object to use if an operation has no Unique Identifier.
    pub placeholder: Option<ObjectId>,
}

impl BatchContext<'_> {
    pub async fn run_batch_item(&mut self, item: &TtlvItem) -> PayloadResult {
        let operation = KmipOperation::from_batch_item(item);
        // Clear the placeholder first. If this operation fails, the next operation must not act on an earlier object by mistake.
        let placeholder = self.placeholder;
        if operation.is_none_or(KmipOperation::sets_placeholder) {
            self.placeholder = None;
        }

        let unknown = || {
            ResultReason::OperationNotSupported
                .with_message("this server does not have that operation; Query lists the supported ones")
        };
        let operation = operation.ok_or_else(unknown)?;
        let req = item.required_field(Tag::RequestPayload)?.as_structure()?;

        for extension in item.fields_with_tag(Tag::MessageExtension) {
            if extension.optional_field(Tag::CriticalityIndicator, TtlvItem::as_boolean)? == Some(true) {
                return Err(
                    ResultReason::FeatureNotSupported.with_message("this server does not support message extensions")
                );
            }
        }
        known_fields::check_batch_item(operation, item)?;

        match operation {
            KmipOperation::DiscoverVersions => Ok(discover_versions(req)),
            KmipOperation::Query => Ok(answer_capability_query(req, self.minor)),
            KmipOperation::Create => self.create_object(req).await,
            // These two are boxed, so that the futures of frequent operations stay small.
            KmipOperation::CreateKeyPair => Box::pin(key_pair::create_key_pair(self, req)).await,
            KmipOperation::Rekey => Box::pin(rekey::rekey(self, req, parse_id_or(req, placeholder)?)).await,
            KmipOperation::Register => self.register_object(req).await,
            KmipOperation::Locate => locate::locate(self, req).await,
            KmipOperation::Get => self.export_object(req).await,
            KmipOperation::GetAttributes => self.get_attributes(req).await,
            KmipOperation::GetAttributeList => self.get_attribute_list(req).await,
            KmipOperation::AddAttribute => self.add_attribute(req).await,
            KmipOperation::ModifyAttribute => self.modify_attribute(req).await,
            KmipOperation::DeleteAttribute => self.delete_attribute(req).await,
            KmipOperation::Activate => self.activate(req).await,
            KmipOperation::Revoke => self.revoke(req).await,
            KmipOperation::Destroy => self.destroy(req).await,
            KmipOperation::Encrypt => crypto::encrypt(self, req).await,
            KmipOperation::Decrypt => crypto::decrypt(self, req).await,
            KmipOperation::Mac => crypto::compute_or_verify_mac(self, req, None).await,
            KmipOperation::MacVerify => {
                crypto::compute_or_verify_mac(self, req, Some(req.required_field(Tag::MacData)?.to_bytes()?)).await
            }
            KmipOperation::RngRetrieve => crypto::rng_retrieve(self, req).await,
            KmipOperation::Hash => crypto::hash(req),
        }
    }

    pub fn requested_id_or_placeholder(&self, req: &TtlvItem) -> Result<ObjectId> {
        parse_id_or(req, self.placeholder)
    }

    pub async fn object_path_in_callers_tenant(
        &self,
        ctx: &RequestContext,
        id: ObjectId,
    ) -> std::result::Result<ObjectPath, Error> {
        self.session.service.choose_object_path(ctx, self.user, id).await
    }

    pub async fn fetch_object(&self, req: &TtlvItem) -> Result<ObjectRecord> {
        let id = self.requested_id_or_placeholder(req)?;
        let (object, _) = call!(self.session, GetObject, |service, ctx| {
            service.get_object(ctx, self.object_path_in_callers_tenant(ctx, id).await?).await
        })?;
        Ok(object)
    }

    async fn fetch_object_with_digest(&self, req: &TtlvItem) -> Result<(ObjectRecord, Option<Digest>)> {
        let id = self.requested_id_or_placeholder(req)?;
        let (found, _) = call!(self.session, GetObject, |service, ctx| {
            service.get_object_with_digest(ctx, self.object_path_in_callers_tenant(ctx, id).await?).await
        })?;
        Ok(found)
    }

    async fn create_object(&mut self, req: &TtlvItem) -> PayloadResult {
        let mut new = attributes::parse_new_object(req, self.session.now())?;
        requested_attributes::mark_as_generated(&mut new.metadata);

        let (object, _) = call!(self.session, CreateObject, |service, ctx| {
            let tenant = service.choose_object_tenant(ctx, self.user).await?;
            service.create_object(ctx, NewObjectRequest { tenant, new, idempotency_key: None }).await
        })?;
        self.placeholder = Some(object.path.id);
        Ok(vec![Tag::ObjectType.enumeration(object.spec.kind as u32), unique_identifier_item(object.path.id)])
    }

    async fn register_object(&mut self, req: &TtlvItem) -> PayloadResult {
        let mut new = attributes::parse_new_object(req, self.session.now())?;
        let mut unnamed = None;
        if matches!(&new.metadata.names[..], [name] if PYKMIP_DEFAULT_NAMES.contains(&name.as_str())) {
            let mut new = new.clone();
            new.metadata.names.clear();
            let material = managed_object::extract_material(req, &mut new.spec)?;
            unnamed = Some((new, material));
        }
        let material = managed_object::extract_material(req, &mut new.spec)?;

        let (object, _) = call!(self.session, RegisterObject, |service, ctx| {
            let tenant = service.choose_object_tenant(ctx, self.user).await?;
            let register = |new, material| {
                let request = NewObjectRequest { tenant: tenant.clone(), new, idempotency_key: None };
                service.register_object(ctx, request, material)
            };
            match (register(new, material).await, unnamed) {
                (Err(Error::InvalidRequest(InvalidRequest::AlreadyExists)), Some((new, material))) => {
                    register(new, material).await
                }
                (done, _) => done,
            }
        })?;

        self.placeholder = Some(object.path.id);
        Ok(vec![unique_identifier_item(object.path.id)])
    }

    async fn export_object(&self, req: &TtlvItem) -> PayloadResult {
        const AS_REGISTERED: u32 = 2;

        let id = self.requested_id_or_placeholder(req)?;
        let format = req.optional_field(Tag::KeyFormatType, TtlvItem::as_enumeration)?;
        let wrap_type = req.optional_field(Tag::KeyWrapType, TtlvItem::as_enumeration)?;

        let ((object, material), _) = call!(self.session, ExportObject, |service, ctx| {
            service.export_object(ctx, self.object_path_in_callers_tenant(ctx, id).await?).await
        })?;
        if object.spec.wrapped && wrap_type.is_some_and(|wanted| wanted != AS_REGISTERED) {
            return Err(ResultReason::FeatureNotSupported
                .with_message("this server cannot unwrap a key that was registered wrapped: leave out KeyWrapType"));
        }

        Ok(vec![
            Tag::ObjectType.enumeration(object.spec.kind as u32),
            unique_identifier_item(id),
            managed_object::assemble_object(&object.spec, material, format)?,
        ])
    }

    async fn get_attributes(&self, req: &TtlvItem) -> PayloadResult {
        let names = req.fields_with_tag(Tag::AttributeName).map(TtlvItem::as_text).collect::<Result<Vec<_>>>()?;
        let (object, digest) = if names.contains(&DIGEST) {
            self.fetch_object_with_digest(req).await?
        } else {
            (self.fetch_object(req).await?, None)
        };

        let mut found = attributes::all_attributes(&object, self.minor);
        if !names.is_empty() {
            found.extend(requested_attributes::generation_attributes(&object, self.minor));
            found.extend(digest.map(|digest| requested_attributes::digest_attribute(&object, digest, self.minor)));
        }

        found.retain(|one| names.is_empty() || names.contains(&one.name));
        found.sort_by_key(|one| names.iter().position(|name| *name == one.name));

        let mut answer = vec![unique_identifier_item(object.path.id)];
        answer.extend(found.into_iter().map(Attribute::into_item));
        Ok(answer)
    }

    async fn get_attribute_list(&self, req: &TtlvItem) -> PayloadResult {
        let object = self.fetch_object(req).await?;
        let first = attributes::all_attributes(&object, self.minor).into_iter().filter(|one| one.index == 0);

        let mut answer = vec![unique_identifier_item(object.path.id)];
        answer.extend(first.map(|one| Tag::AttributeName.text(one.name)));
        Ok(answer)
    }

    async fn add_attribute(&self, req: &TtlvItem) -> PayloadResult {
        let attribute = Attribute::parse(req.required_field(Tag::Attribute)?)?;
        if attribute.is_activation_date_already_due(self.session.now()) {
            return Ok([self.activate(req).await?, vec![attribute.into_item()]].concat());
        }

        let stored = attribute.to_stored()?;
        let object = self.update_metadata(req, |metadata| {
            stored.add_to(metadata);
            requested_attributes::drop_mark_if_out_of_room(metadata);
            Ok(())
        });
        let object = object.await?;

        let added = attributes::all_attributes(&object, MINOR_MAX).into_iter().rfind(|one| one.name == attribute.name);
        Ok(vec![unique_identifier_item(object.path.id), added.unwrap_or(attribute).into_item()])
    }

    async fn modify_attribute(&self, req: &TtlvItem) -> PayloadResult {
        let attribute = Attribute::parse(req.required_field(Tag::Attribute)?)?;
        if attribute.name == ACTIVATION_DATE && self.fetch_object(req).await?.state() != ObjectState::PreActive {
            return Err(ResultReason::PermissionDenied
                .with_message("the Activation Date cannot change once the object has been activated or revoked"));
        }
        if attribute.is_activation_date_already_due(self.session.now()) {
            return Ok([self.activate(req).await?, vec![attribute.into_item()]].concat());
        }

        let stored = attribute.to_stored()?;
        let object = self.update_metadata(req, |metadata| stored.replace_in(metadata, attribute.index)).await?;
        Ok(vec![unique_identifier_item(object.path.id), attribute.into_item()])
    }

    async fn delete_attribute(&self, req: &TtlvItem) -> PayloadResult {
        let name = req.required_field(Tag::AttributeName)?.as_text()?;
        let index = req.optional_field(Tag::AttributeIndex, TtlvItem::as_integer)?.unwrap_or(0);

        let object = self.fetch_object(req).await?;
        let attribute = attributes::all_attributes(&object, MINOR_MAX)
            .into_iter()
            .find(|one| one.name == name && one.index == index)
            .ok_or_else(|| ResultReason::ItemNotFound.with_message("the object has no such attribute"))?;

        let stored = attribute.to_stored()?;
        self.update_metadata(req, |metadata| stored.remove_from(metadata)).await?;
        Ok(vec![unique_identifier_item(object.path.id), attribute.into_item()])
    }

    async fn update_metadata(
        &self,
        req: &TtlvItem,
        edit: impl Fn(&mut ObjectMetadata) -> std::result::Result<(), InvalidRequest>,
    ) -> Result<ObjectRecord> {
        let id = self.requested_id_or_placeholder(req)?;
        let updated = call!(self.session, UpdateObject, |service, ctx| {
            service.update_object(ctx, self.object_path_in_callers_tenant(ctx, id).await?, None, edit).await
        });
        Ok(updated?.0)
    }

    async fn activate(&self, req: &TtlvItem) -> PayloadResult {
        let id = self.requested_id_or_placeholder(req)?;
        call!(self.session, ActivateObject, |service, ctx| {
            service.activate_object(ctx, self.object_path_in_callers_tenant(ctx, id).await?, None).await
        })?;
        Ok(vec![unique_identifier_item(id)])
    }

    async fn revoke(&self, req: &TtlvItem) -> PayloadResult {
        const KEY_COMPROMISE: u32 = 2;
        const CA_COMPROMISE: u32 = 3;

        let id = self.requested_id_or_placeholder(req)?;
        let reason = req.required_field(Tag::RevocationReason)?;
        let code = reason.required_field(Tag::RevocationReasonCode)?.as_enumeration()?;
        let compromised = matches!(code, KEY_COMPROMISE | CA_COMPROMISE);

        call!(self.session, RevokeObject, |service, ctx| {
            service.revoke_object(ctx, self.object_path_in_callers_tenant(ctx, id).await?, compromised, None).await
        })?;
        Ok(vec![unique_identifier_item(id)])
    }

    async fn destroy(&self, req: &TtlvItem) -> PayloadResult {
        let id = self.requested_id_or_placeholder(req)?;
        call!(self.session, DestroyObject, |service, ctx| {
            service.destroy_object(ctx, self.object_path_in_callers_tenant(ctx, id).await?, None).await
        })?;
        Ok(vec![unique_identifier_item(id)])
    }
}

/// Maps a malformed identifier to an ID that no object has, so that the call is still authorized and audited like any other.
fn parse_id_or(req: &TtlvItem, placeholder: Option<ObjectId>) -> Result<ObjectId> {
    match (req.find_field(Tag::UniqueIdentifier), placeholder) {
        (None, Some(id)) => Ok(id),
        (None, None) => Err(ResultReason::MissingData.with_message(
            "send a UniqueIdentifier: no earlier operation of this batch has found or created exactly one object",
        )),
        (Some(id), _) => Ok(id.as_text()?.parse().unwrap_or(ObjectId([0; 16]))),
    }
}

pub(crate) fn unique_identifier_item(id: ObjectId) -> TtlvItem {
    Tag::UniqueIdentifier.text(id)
}

fn discover_versions(req: &TtlvItem) -> Vec<TtlvItem> {
    let ours = (0..=MINOR_MAX).rev().map(protocol_version_item);
    ours.filter(|version| req.fields().is_empty() || req.fields().contains(version)).collect()
}

fn answer_capability_query(req: &TtlvItem, minor: u32) -> Vec<TtlvItem> {
    const QUERY_OPERATIONS: u32 = 1;
    const QUERY_OBJECTS: u32 = 2;
    const QUERY_SERVER_INFORMATION: u32 = 3;

    let asks_for = |function: u32| req.fields().contains(&Tag::QueryFunction.enumeration(function));
    let mut answer = Vec::new();

    if asks_for(QUERY_OPERATIONS) {
        let known = OPERATIONS.iter().filter(|(_, since)| *since <= minor);
        answer.extend(known.map(|(operation, _)| Tag::Operation.enumeration(*operation as u32)));
    }
    if asks_for(QUERY_OBJECTS) {
        answer.extend(ObjectKind::ALL.iter().map(|kind| Tag::ObjectType.enumeration(*kind as u32)));
    }
    if asks_for(QUERY_SERVER_INFORMATION) {
        answer.push(Tag::VendorIdentification.text(concat!("Claviger ", env!("CARGO_PKG_VERSION"))));
        answer.push(Tag::ServerInformation.structure([]));
    }
    answer
}
