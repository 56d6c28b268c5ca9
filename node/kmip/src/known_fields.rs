//! The fields that each operation supports. Any other field is rejected before the operation runs.

use crate::failure::{KmipFailure, Result};
use crate::operations::KmipOperation;
use crate::tags::Tag;
use crate::ttlv::TtlvItem;

pub fn check_batch_item(operation: KmipOperation, item: &TtlvItem) -> Result<()> {
    item.refuse_unknown_fields(&[Tag::Operation, Tag::UniqueBatchItemId, Tag::RequestPayload, Tag::MessageExtension])?;

    let payload = item.required_field(Tag::RequestPayload)?;
    if let Some(known) = payload_fields(operation) {
        payload.refuse_unknown_fields(known)?;
    }
    if let Some(parameters) = payload.find_field(Tag::CryptographicParameters) {
        parameters.refuse_unknown_fields(CRYPTOGRAPHIC_PARAMETERS)?;
    }

    // Each of these operations allows the field named below only once. Other operations may repeat that field to form a list.
    let single = match operation {
        KmipOperation::AddAttribute | KmipOperation::ModifyAttribute => Tag::Attribute,
        KmipOperation::DeleteAttribute => Tag::AttributeName,
        _ => return Ok(()),
    };
    if payload.fields_with_tag(single).count() > 1 {
        return Err(KmipFailure::invalid_message(format!(
            "this operation takes one {single} only: send a separate batch item for each one"
        )));
    }

    Ok(())
}

/// Returns the fields that the operation's payload may have. Returns None, meaning no check, for operations that only describe the
/// server. Clients send those operations before they know which versions the server supports.
fn payload_fields(operation: KmipOperation) -> Option<&'static [Tag]> {
    use KmipOperation::*;

    Some(match operation {
        Query | DiscoverVersions => return None,
        Create => &[Tag::ObjectType, Tag::TemplateAttribute],
        CreateKeyPair => {
            &[Tag::CommonTemplateAttribute, Tag::PrivateKeyTemplateAttribute, Tag::PublicKeyTemplateAttribute]
        }
        Rekey => &[Tag::UniqueIdentifier, Tag::Offset, Tag::TemplateAttribute],
        Register => &[
            Tag::ObjectType,
            Tag::TemplateAttribute,
            Tag::Certificate,
            Tag::SymmetricKey,
            Tag::PublicKey,
            Tag::PrivateKey,
            Tag::SplitKey,
            Tag::SecretData,
            Tag::OpaqueObject,
        ],
        Locate => {
            &[Tag::MaximumItems, Tag::OffsetItems, Tag::StorageStatusMask, Tag::Attribute, Tag::TemplateAttribute]
        }
        Get => &[Tag::UniqueIdentifier, Tag::KeyFormatType, Tag::KeyWrapType],
        GetAttributes => &[Tag::UniqueIdentifier, Tag::AttributeName],
        GetAttributeList | Activate | Destroy => &[Tag::UniqueIdentifier],
        AddAttribute | ModifyAttribute => &[Tag::UniqueIdentifier, Tag::Attribute],
        DeleteAttribute => &[Tag::UniqueIdentifier, Tag::AttributeName, Tag::AttributeIndex],
        // The compromise dates are accepted but not stored. They only describe the past, and rejecting the request because of them
        // would keep a compromised key in use.
        Revoke => &[Tag::UniqueIdentifier, Tag::RevocationReason, Tag::CompromiseOccurrenceDate, Tag::CompromiseDate],
        Encrypt => &[
            Tag::UniqueIdentifier,
            Tag::CryptographicParameters,
            Tag::Data,
            Tag::IvCounterNonce,
            Tag::AuthenticatedEncryptionAdditionalData,
        ],
        Decrypt => &[
            Tag::UniqueIdentifier,
            Tag::CryptographicParameters,
            Tag::Data,
            Tag::IvCounterNonce,
            Tag::AuthenticatedEncryptionAdditionalData,
            Tag::AuthenticatedEncryptionTag,
        ],
        Mac => &[Tag::UniqueIdentifier, Tag::CryptographicParameters, Tag::Data],
        MacVerify => &[Tag::UniqueIdentifier, Tag::CryptographicParameters, Tag::Data, Tag::MacData],
        RngRetrieve => &[Tag::DataLength],
        Hash => &[Tag::CryptographicParameters, Tag::Data],
    })
}

/// All fields of Cryptographic Parameters (§3.6). All are accepted, because clients reuse one set of parameters for several
/// operations. Each operation reads only the fields that apply to its algorithm.
pub const CRYPTOGRAPHIC_PARAMETERS: &[Tag] = &[
    Tag::BlockCipherMode,
    Tag::PaddingMethod,
    Tag::HashingAlgorithm,
    Tag::KeyRoleType,
    Tag::DigitalSignatureAlgorithm,
    Tag::CryptographicAlgorithm,
    Tag::RandomIv,
    Tag::IvLength,
    Tag::TagLength,
    Tag::FixedFieldLength,
    Tag::InvocationFieldLength,
    Tag::CounterLength,
    Tag::InitialCounterValue,
    Tag::SaltLength,
    Tag::MaskGenerator,
    Tag::MaskGeneratorHashingAlgorithm,
    Tag::PSource,
    Tag::TrailerField,
];
