//! Converts between AWS key identifiers and Claviger key names. `NAME` and its ARN mean the key `NAME`. `alias/NAME` and its ARN
//! mean the alias `NAME`, or the key with that name.

use crate::fields::RequestFields;
use crate::reply::{ErrorCode, Refusal};
use crate::sigv4::is_region;
use claviger_core::keys::aws::account_of;
use claviger_core::name::{AliasName, KeyName, Segment, ShortAliasName, ShortKeyName};
use claviger_core::policy::Operation;
use claviger_server::service::ReadOptions;
use claviger_server::{Session, call};
use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The tenant to use if the credential does not name a tenant.
const DEFAULT_TENANT: &str = "default";
const ACCOUNT_DIGITS: usize = 12;

pub enum KeyOrAlias {
    Key(ShortKeyName),
    Alias(ShortAliasName),
}

/// A key, as a request names it.
pub struct KeyId {
    pub key: KeyOrAlias,
    /// None unless the request names the key by an ARN.
    pub location: Option<ArnLocation>,
}

pub struct ArnLocation {
    pub partition: String,
    pub region: String,
    pub account: String,
}

impl KeyId {
    pub fn take(fields: &mut RequestFields, field: &str) -> Result<KeyId, Refusal> {
        KeyId::parse(field, &fields.take_required_text(field)?)
    }

    /// Takes a key ID and rejects aliases. Calls that change a key use this, because an alias could point to another key on a retry.
    pub fn take_without_alias(fields: &mut RequestFields, field: &str) -> Result<KeyId, Refusal> {
        let text = fields.take_required_text(field)?;
        if names_alias(&text) {
            return Err(Refusal::invalid_field(field, "must be a key's id or ARN in this call, not an alias"));
        }
        KeyId::parse(field, &text)
    }

    pub fn parse(field: &str, text: &str) -> Result<KeyId, Refusal> {
        let (location, name, code) = match (text.strip_prefix("arn:"), text.strip_prefix("alias/")) {
            (Some(arn), _) => {
                let (location, name) = split_arn(arn).ok_or_else(|| {
                    let form =
                        "must be arn:aws:kms:REGION:ACCOUNT:key/NAME or ...:alias/NAME, where ACCOUNT has 12 digits";
                    Refusal::invalid_field(field, form).with_code(ErrorCode::InvalidArnException)
                })?;
                (Some(location), name, ErrorCode::InvalidArnException)
            }
            (None, Some(alias)) => (None, alias, ErrorCode::InvalidAliasNameException),
            (None, None) => (None, text, ErrorCode::ValidationException),
        };

        let rule = "must be NAME, alias/NAME or an ARN. A key's name matches [A-Za-z0-9][A-Za-z0-9._-]{0,127}, and an alias matches \
                    [A-Za-z0-9/_-]{1,250} and does not start with aws/";
        // A name with a dot cannot be an alias, so it must be a key name.
        let alias = if names_alias(text) { name.parse().ok().map(KeyOrAlias::Alias) } else { None };
        let key = alias.or_else(|| name.parse().ok().map(KeyOrAlias::Key));
        let key = key.ok_or_else(|| Refusal::invalid_field(field, rule).with_code(code))?;
        Ok(KeyId { key, location })
    }
}

fn names_alias(text: &str) -> bool {
    text.rsplit(':').next().is_some_and(|resource| resource.starts_with("alias/"))
}

fn split_arn(arn: &str) -> Option<(ArnLocation, &str)> {
    let mut parts = arn.splitn(5, ':');
    let [partition, service, region, account, resource] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let name = resource.strip_prefix("key/").or(resource.strip_prefix("alias/"))?;

    let is_account = account.len() == ACCOUNT_DIGITS && account.bytes().all(|byte| byte.is_ascii_digit());
    let is_valid = service == "kms" && is_region(partition) && is_region(region) && is_account;
    if !is_valid {
        return None;
    }

    Some((ArnLocation { partition: partition.into(), region: region.into(), account: account.into() }, name))
}

/// A key that is displayed as its ARN in responses. The ARN has no characters that must be escaped in JSON.
pub struct KeyArn {
    pub name: KeyName,
    /// Read options for the call that uses the key. If resolving an alias has already waited for a read index, the call need not
    /// wait again.
    pub read: ReadOptions,
    location: ArnLocation,
}

impl KeyArn {
    /// The ARN of one of the key's aliases.
    pub fn with_alias(&self, alias: &str) -> String {
        let ArnLocation { partition, region, account } = &self.location;
        format!("arn:{partition}:kms:{region}:{account}:alias/{alias}")
    }

    pub fn partition(&self) -> &str {
        &self.location.partition
    }

    pub fn account(&self) -> &str {
        &self.location.account
    }
}

impl fmt::Display for KeyArn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ArnLocation { partition, region, account } = &self.location;
        write!(f, "arn:{partition}:kms:{region}:{account}:key/{}", self.name.key)
    }
}

/// The caller of one request, and the context needed to resolve key names that are not ARNs.
pub struct CallScope<'a> {
    has_resolved_alias: AtomicBool,
    /// The service operation that the request asks for, if any.
    operation: Option<Operation>,
    /// An alias that was resolved without a read index, and the key that it pointed to. The result may be stale.
    stale_alias: OnceLock<(AliasName, KeyName)>,
    pub session: &'a Session,
    pub tenant: Segment,
    /// The region that the request's signature names.
    region: &'a str,
}

impl<'a> CallScope<'a> {
    pub fn new(session: &'a Session, region: &'a str, operation: Option<Operation>) -> Result<Self, Refusal> {
        let tenant = session.connection.credential().and_then(|credential| credential.tenant.clone());
        Ok(CallScope {
            has_resolved_alias: false.into(),
            operation,
            stale_alias: OnceLock::new(),
            session,
            tenant: tenant.map_or_else(|| DEFAULT_TENANT.parse(), Ok)?,
            region,
        })
    }

    /// Builds the ARN of a key that the request did not name by an ARN.
    pub fn arn_of(&self, name: KeyName) -> KeyArn {
        let location =
            ArnLocation { partition: "aws".into(), region: self.region.into(), account: account_of(&name.tenant) };
        KeyArn { name, read: ReadOptions::default(), location }
    }

    /// Resolves a key ID. The result keeps the partition and region of the request's ARN, because the Encryption SDKs compare the
    /// ARN in the response with the ARN that they sent.
    pub async fn resolve(&self, KeyId { key, location }: KeyId) -> Result<KeyArn, Refusal> {
        let tenant = match &location {
            Some(ArnLocation { account, .. }) if *account != account_of(&self.tenant) => {
                Box::pin(self.find_tenant_in_grants(account)).await?
            }
            _ => self.tenant.clone(),
        };

        let (name, read) = match key {
            KeyOrAlias::Key(key) => (KeyName { tenant, key }, ReadOptions::default()),
            KeyOrAlias::Alias(alias) => self.resolve_alias(AliasName { tenant, alias }).await?,
        };

        Ok(match location {
            Some(location) => KeyArn { name, read, location },
            None => KeyArn { read, ..self.arn_of(name) },
        })
    }

    async fn resolve_alias(&self, name: AliasName) -> Result<(KeyName, ReadOptions), Refusal> {
        self.has_resolved_alias.store(true, Ordering::Relaxed);

        if let Some(operation) = self.operation
            && let Some(key) = self.session.resolve_alias_from_stale_view(&name, operation)
        {
            self.stale_alias.get_or_init(|| (name, key.clone()));
            return Ok((key, ReadOptions::default()));
        }
        self.session.resolve_alias(&name).await.map_err(|error| explain_unresolved_alias(error.into(), &name))
    }

    /// Returns true if an alias was resolved without a read index and now points to a different key. After this check, the node's
    /// records are up to date.
    pub async fn has_alias_moved(&self) -> Result<bool, Refusal> {
        let Some((name, key)) = self.stale_alias.get() else { return Ok(false) };
        let (current, _) =
            self.session.resolve_alias(name).await.map_err(|error| explain_unresolved_alias(error.into(), name))?;
        Ok(current != *key)
    }

    /// Adds a hint about aliases to an access denial. The hint does not depend on whether the alias exists, because a denied caller
    /// must not learn that.
    pub fn add_alias_hint(&self, mut refusal: Refusal) -> Refusal {
        if matches!(refusal.code, ErrorCode::AccessDeniedException) && self.has_resolved_alias.load(Ordering::Relaxed) {
            refusal.message += ". An alias carries no rights; ask for a grant on the key that the alias names";
        }
        refusal
    }

    async fn find_tenant_in_grants(&self, account: &str) -> Result<Segment, Refusal> {
        let find = || {
            let mut tenants = self.session.tenants_in_grants()?;
            tenants.retain(|tenant| account_of(tenant) == account);
            Ok::<_, Refusal>(tenants)
        };

        let mut found = find()?;
        if found.is_empty() {
            // This node may not have applied a new grant yet. `GetCaller` waits until the node is up to date.
            call!(self.session, GetCaller, |service, ctx| service.get_caller(ctx).await)?;
            found = find()?;
        }

        let problem = match found.as_slice() {
            [tenant] => return Ok(tenant.clone()),
            [] => "you have no grant in a tenant with the account",
            // One tenant's name may equal another tenant's account number. Do not guess, or the request could reach the wrong tenant.
            _ => "you have grants in several tenants with the account",
        };
        let message = format!("denied: {problem} {account}; your own account is {}", account_of(&self.tenant));
        Err(Refusal::new(ErrorCode::AccessDeniedException, message))
    }
}

fn explain_unresolved_alias(refusal: Refusal, name: &AliasName) -> Refusal {
    let message = match refusal.code {
        ErrorCode::NotFoundException => format!("there is no alias {name}"),
        ErrorCode::AccessDeniedException => {
            format!("denied: you have no right to a key with the alias {name}")
        }
        _ => return refusal,
    };
    Refusal { message, ..refusal }
}
