//! From AWS's names of a key to ours, and back. `NAME`, `alias/NAME` and the ARNs of both all mean the key `NAME`.

use crate::fields::RequestFields;
use crate::reply::{ErrorCode, Refusal};
use crate::sigv4::is_region;
use claviger_core::keys::aws::account_of;
use claviger_core::name::{KeyName, Segment, ShortKeyName};
use claviger_server::{Session, call};
use std::fmt;

/// The tenant of a credential that names none.
const DEFAULT_TENANT: &str = "default";

/// A key, as a request names it.
pub struct KeyId {
    pub key: ShortKeyName,
    /// Partition, region and account, if it is an ARN.
    pub location: Option<[String; 3]>,
}

impl KeyId {
    pub fn take(fields: &mut RequestFields, field: &str) -> Result<KeyId, Refusal> {
        KeyId::parse(field, &fields.take_required_text(field)?)
    }

    /// For calls that change a key. An alias could point elsewhere by the time of a retry.
    pub fn take_without_alias(fields: &mut RequestFields, field: &str) -> Result<KeyId, Refusal> {
        let text = fields.take_required_text(field)?;
        if text.starts_with("alias/") || text.contains(":alias/") {
            return Err(Refusal::invalid_field(field, "must be a key's id or ARN in this call, not an alias"));
        }
        KeyId::parse(field, &text)
    }

    pub fn parse(field: &str, text: &str) -> Result<KeyId, Refusal> {
        let (location, name, code) = match (text.strip_prefix("arn:"), text.strip_prefix("alias/")) {
            (Some(arn), _) => {
                let (location, name) = split_arn(arn).ok_or_else(|| {
                    let form =
                        "must be arn:aws:kms:REGION:ACCOUNT:key/NAME or ...:alias/NAME, with 12 digits as ACCOUNT";
                    Refusal::invalid_field(field, form).with_code(ErrorCode::InvalidArnException)
                })?;
                (Some(location.map(String::from)), name, ErrorCode::InvalidArnException)
            }
            (None, Some(alias)) => (None, alias, ErrorCode::InvalidAliasNameException),
            (None, None) => (None, text, ErrorCode::ValidationException),
        };
        let rule =
            "must name a key by NAME, alias/NAME or an ARN, with a NAME of the form [A-Za-z0-9][A-Za-z0-9._-]{0,127}";
        Ok(KeyId { key: name.parse().map_err(|_| Refusal::invalid_field(field, rule).with_code(code))?, location })
    }
}

fn split_arn(arn: &str) -> Option<([&str; 3], &str)> {
    let mut parts = arn.splitn(5, ':');
    let [partition, service, region, account, resource] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    let name = resource.strip_prefix("key/").or(resource.strip_prefix("alias/"))?;
    let is_account = account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit());
    (service == "kms" && is_region(partition) && is_region(region) && is_account)
        .then_some(([partition, region, account], name))
}

/// A key, displayed as the ARN that answers give for it. That needs no escaping in JSON.
pub struct KeyArn {
    pub name: KeyName,
    /// Partition, region and account.
    location: [String; 3],
}

impl KeyArn {
    pub fn partition(&self) -> &str {
        &self.location[0]
    }

    pub fn account(&self) -> &str {
        &self.location[2]
    }
}

impl fmt::Display for KeyArn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [partition, region, account] = &self.location;
        write!(f, "arn:{partition}:kms:{region}:{account}:key/{}", self.name.key)
    }
}

/// The caller of one request, and where its short names point.
pub struct CallScope<'a> {
    pub session: &'a Session,
    pub tenant: Segment,
    /// That of the signature.
    region: &'a str,
}

impl<'a> CallScope<'a> {
    pub fn new(session: &'a Session, region: &'a str) -> Result<Self, Refusal> {
        let tenant = session.connection.credential().and_then(|credential| credential.tenant.clone());
        Ok(CallScope { session, tenant: tenant.map_or_else(|| DEFAULT_TENANT.parse(), Ok)?, region })
    }

    /// For a key that the request does not name by an ARN.
    pub fn arn_of(&self, name: KeyName) -> KeyArn {
        KeyArn { location: ["aws".into(), self.region.into(), account_of(&name.tenant)], name }
    }

    /// The answer repeats partition and region of an ARN: the Encryption SDKs compare it with the ARN that they sent.
    pub async fn resolve(&self, KeyId { key, location }: KeyId) -> Result<KeyArn, Refusal> {
        let Some(location) = location else { return Ok(self.arn_of(KeyName { tenant: self.tenant.clone(), key })) };
        let account = &location[2];
        let tenant = match *account == account_of(&self.tenant) {
            true => self.tenant.clone(),
            false => Box::pin(self.find_tenant_in_grants(account)).await?,
        };
        Ok(KeyArn { name: KeyName { tenant, key }, location })
    }

    async fn find_tenant_in_grants(&self, account: &str) -> Result<Segment, Refusal> {
        let find = || {
            let mut tenants = self.session.tenants_in_grants()?;
            tenants.retain(|tenant| account_of(tenant) == account);
            Ok::<_, Refusal>(tenants)
        };
        let mut found = find()?;
        if found.is_empty() {
            // This node may not have applied a new grant yet. The call waits until it has.
            call!(self.session, GetCaller, |service, ctx| service.get_caller(ctx, ()).await)?;
            found = find()?;
        }
        let problem = match found.as_slice() {
            [tenant] => return Ok(tenant.clone()),
            [] => "you have no grant in a tenant with the account",
            // A tenant may be named by the digits of another. It must not receive what was meant for that one.
            _ => "you have grants in several tenants with the account",
        };
        let message = format!("denied: {problem} {account}; your own account is {}", account_of(&self.tenant));
        Err(Refusal::new(ErrorCode::AccessDeniedException, message))
    }
}
