//! Creates keys, either for a request to `keys/KEY`, or when `encrypt` names a key that does not exist.

use crate::crypto::{has_context_everywhere, new_key_would_serve};
use crate::fields::RequestFields;
use crate::key_format::{KeyFormat, is_derived};
use crate::key_type::{find_vault_algorithm, key_size_bytes, key_type_name, parse_key_type};
use crate::keys::{
    changed_key_reply, check_export_settings, get_undeleted_key, key_reply, parse_label, read_transit_move,
    suggest_auto_rotate_period,
};
use crate::reply::{RouteResult, TransitReply};
use claviger_core::algorithm::{Algorithm, Family, TransitMode};
use claviger_core::decide::KeyOptions;
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_core::keys::key::{KeyRecord, Labels, TransitMove};
use claviger_core::name::KeyName;
use claviger_server::service::{CreateKeyParams, DERIVED_LABEL};
use claviger_server::{Session, call};

const DEFAULT_KEY_TYPE: &str = "aes256-gcm96";
const KEY_EXISTS: &str = "the key exists already, and was not changed";

/// What a request to create a key asks for.
struct NewKeyOptions {
    algorithm: Algorithm,
    derived: bool,
    rotation_period_ms: Option<u64>,
    /// The state of the tenant's migration from Vault. The choice of algorithm depends on it.
    transit_move: TransitMove,
}

/// Creates a key. As in Vault, the call succeeds if the key already exists, and a new key is protected against deletion.
pub async fn create_or_return_existing_key(
    session: &Session,
    name: KeyName,
    fields: &mut RequestFields,
) -> RouteResult {
    let transit_move = read_transit_move(session, &name);
    let options = match parse_new_key_options(transit_move, fields) {
        Ok(options) => options,
        Err(refusal) => return reply_with_imported_key(session, name, refusal).await,
    };
    if let Some(key) = create_key_unless_it_exists(session, &name, &options).await? {
        return Ok(changed_key_reply(session, &key).await);
    }

    let refused = |message| Err(TransitReply::error(400, message));
    match get_undeleted_key(session, name).await? {
        Some((key, _)) if options.derived && key.algorithm.is_transit() && !is_derived(&key) => {
            refused("the key exists, and is not derived, so it ignores the context: choose another name")
        }
        Some((key, _)) if options.derived && !is_derived(&key) => refused(
            "the key exists, and is not derived: choose another name, or see `claviger key update --label transit-derived=true`",
        ),
        Some((key, _)) => {
            let is_same_type = key.algorithm == options.algorithm
                || ((key.is_imported() || transit_move != TransitMove::None)
                    && key_type_name(key.algorithm) == key_type_name(options.algorithm));
            let other_type = if is_same_type { "" } else { ": it has another type" };
            Ok(key_reply(session, &key).await?.with_warning(Some(format!("{KEY_EXISTS}{other_type}"))))
        }
        None => refused(
            "the name belongs to a deleted key or to an alias: choose another, or see `claviger key restore KEY --all --enable` and `claviger key alias list`",
        ),
    }
}

fn parse_new_key_options(
    transit_move: TransitMove,
    fields: &mut RequestFields,
) -> Result<NewKeyOptions, InvalidRequest> {
    let key_type = fields.take_word("type")?;
    let derived = fields.take_bool("derived")? == Some(true);
    let is_convergent = fields.take_bool("convergent_encryption")? == Some(true);
    let algorithm = choose_algorithm(transit_move, key_type.as_deref(), derived, is_convergent)?;

    check_export_settings(transit_move, fields)?;
    if fields.take_word("protection_level")?.is_some_and(|level| !level.eq_ignore_ascii_case("software")) {
        return Err(BadField("protection_level", "must be software here; use `claviger key create --protection hsm`"));
    }
    // Vault needs `key_size` for the type hmac, so its clients send it.
    if fields.take_number("key_size")?.is_some_and(|size| size != 0 && Some(size) != key_size_bytes(algorithm)) {
        return Err(BadField("key_size", "must be 32 for the type hmac, and left out for other types"));
    }

    let rotation_period_ms = fields.take_duration_ms("auto_rotate_period")?;
    Ok(NewKeyOptions { algorithm, derived, rotation_period_ms, transit_move })
}

/// In a tenant migrated from Vault, Vault's key types use Vault's ciphertext format. Ciphertexts then still fit their database
/// columns, and the keys can be moved back to Vault.
fn choose_algorithm(
    transit_move: TransitMove,
    key_type: Option<&str>,
    is_derived: bool,
    is_convergent: bool,
) -> Result<Algorithm, InvalidRequest> {
    let key_type = key_type.unwrap_or(DEFAULT_KEY_TYPE);
    let mode = match (is_derived, is_convergent) {
        (false, _) => TransitMode::Plain,
        (true, false) => TransitMode::Derived,
        (true, true) => TransitMode::Convergent,
    };

    let of_vault = find_vault_algorithm(key_type, mode).filter(|_| transit_move != TransitMove::None);
    let algorithm = of_vault.map_or_else(|| parse_key_type(key_type), Ok)?;

    match algorithm.family() {
        Family::Transit(..) if is_convergent && !is_derived => {
            Err(BadField("convergent_encryption", "needs a derived key, and a context"))
        }
        Family::Transit(..) => Ok(algorithm),
        _ if is_derived && algorithm != Algorithm::Aes256Gcm => {
            Err(BadField("derived", "is only for keys of type aes256-gcm96"))
        }
        _ if is_convergent => Err(BadField("convergent_encryption", "is not supported")),
        _ => Ok(algorithm),
    }
}

/// Answers a create request that has invalid options. If an imported key has this name, the request succeeds anyway. Many programs
/// create their key at every start, possibly with options that Claviger does not allow for new keys.
async fn reply_with_imported_key(session: &Session, name: KeyName, refusal: InvalidRequest) -> RouteResult {
    if !session.service.has_imported_key(&session.caller()?, &name) {
        return Err(refusal.into());
    }

    let (key, _) = get_undeleted_key(session, name).await?.ok_or(refusal)?;
    Ok(key_reply(session, &key).await?.with_warning(Some(KEY_EXISTS.into())))
}

/// As in Vault, `encrypt` creates a missing key if the caller is allowed to. The key is derived if the request has a context.
/// Returns a warning if a key was created, because a misspelt name would otherwise go unnoticed.
pub async fn create_missing_key_for_encryption(
    session: &Session,
    name: &KeyName,
    fields: &mut RequestFields,
) -> Result<Option<String>, TransitReply> {
    let key_type = fields.take_word("type")?;
    if !session.service.may_create_missing_key(&session.caller()?, name) {
        return Ok(None);
    }

    let transit_move = session.service.read_local_transit_move(&name.tenant)?;
    let mut request = fields.clone();
    let is_convergent = transit_move != TransitMove::None && request.take_bool("convergent_encryption")? == Some(true);

    let derived = has_context_everywhere(fields.clone());
    let algorithm = choose_algorithm(transit_move, key_type.as_deref(), derived, is_convergent);
    let algorithm = match algorithm {
        Ok(cipher) if matches!(cipher.family(), Family::Aes | Family::Transit(..)) => cipher,
        Err(refusal) if is_convergent => return Err(refusal.into()),
        Ok(_) | Err(_) => return Err(BadField("type", "must be aes256-gcm96 when encrypt creates the key").into()),
    };

    let format = if algorithm.is_transit() {
        KeyFormat::Vault { is_derived: derived }
    } else {
        KeyFormat::Claviger { is_derived: derived }
    };
    // A key name can never be reused, so do not create a key for a request that will be rejected.
    if format.check_convergence(&mut request).is_err() || !new_key_would_serve(name, format, is_convergent, request) {
        return Ok(None);
    }

    let options = NewKeyOptions { algorithm, derived, rotation_period_ms: None, transit_move };
    let created = create_key_unless_it_exists(session, name, &options).await?;
    Ok(created.map(|_| format!("the key {} did not exist, and was created", name.key)))
}

async fn create_key_unless_it_exists(
    session: &Session,
    name: &KeyName,
    options: &NewKeyOptions,
) -> Result<Option<KeyRecord>, TransitReply> {
    let NewKeyOptions { algorithm, derived, rotation_period_ms, transit_move } = *options;
    let mut labels = Labels::default();
    if derived && !algorithm.is_transit() {
        labels.insert(parse_label(DERIVED_LABEL), parse_label("true"));
    }

    let options =
        KeyOptions { rotation_period_ms, protected: true, transit_move: Some(transit_move), ..KeyOptions::default() };
    let req = CreateKeyParams { name: name.clone(), algorithm, labels, options, idempotency_key: None };
    match call!(session, CreateKey, |service, ctx| service.create_key(ctx, req).await) {
        Err(failed) if failed.error == InvalidRequest::AlreadyExists.into() => Ok(None),
        created => Ok(Some(created.map_err(suggest_auto_rotate_period)?.0)),
    }
}
