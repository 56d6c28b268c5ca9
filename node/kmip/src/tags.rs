//! The tags that we read, write or name in errors (§9.1.3.1).

use std::fmt;

/// A three-byte TTLV tag. A message may also contain tags that have no constant in this file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Tag(pub u32);

macro_rules! tags {
    ($($number:literal $name:ident)+) => {
        #[allow(non_upper_case_globals, reason = "the names of the standard, which errors show")]
        impl Tag {
            $(pub const $name: Tag = Tag($number);)+
        }

        impl fmt::Display for Tag {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self.0 {
                    $($number => f.write_str(stringify!($name)),)+
                    other => write!(f, "{other:#08x}"),
                }
            }
        }
    };
}

tags! {
    0x4200c7 AttestationType
    0x420008 Attribute
    0x420009 AttributeIndex
    0x42000a AttributeName
    0x420125 Attributes
    0x42000b AttributeValue
    0x4200fe AuthenticatedEncryptionAdditionalData
    0x4200ff AuthenticatedEncryptionTag
    0x42000c Authentication
    0x42000d BatchCount
    0x42000e BatchErrorContinuationOption
    0x42000f BatchItem
    0x420011 BlockCipherMode
    0x420013 Certificate
    0x42001d CertificateType
    0x42001e CertificateValue
    0x42001f CommonTemplateAttribute
    0x420020 CompromiseDate
    0x420021 CompromiseOccurrenceDate
    0x4200d6 CorrelationValue
    0x4200d0 CounterLength
    0x420023 Credential
    0x420025 CredentialValue
    0x420026 CriticalityIndicator
    0x420028 CryptographicAlgorithm
    0x42002a CryptographicLength
    0x42002b CryptographicParameters
    0x4200c2 Data
    0x4200c4 DataLength
    0x420035 DigestValue
    0x4200ae DigitalSignatureAlgorithm
    0x4200d8 FinalIndicator
    0x4200cf FixedFieldLength
    0x420038 HashingAlgorithm
    0x4200d1 InitialCounterValue
    0x4200d7 InitIndicator
    0x4200d2 InvocationFieldLength
    0x42003d IvCounterNonce
    0x4200cd IvLength
    0x42003f Key
    0x420040 KeyBlock
    0x420041 KeyCompressionType
    0x420042 KeyFormatType
    0x420043 KeyMaterial
    0x420083 KeyRoleType
    0x420045 KeyValue
    0x420046 KeyWrappingData
    0x420047 KeyWrappingSpecification
    0x4200f8 KeyWrapType
    0x42004c LinkedObjectIdentifier
    0x42004b LinkType
    0x4200d5 LocatedItems
    0x4200c6 MacData
    0x420101 MaskGenerator
    0x420102 MaskGeneratorHashingAlgorithm
    0x42004f MaximumItems
    0x420050 MaximumResponseSize
    0x420051 MessageExtension
    0x420052 Modulus
    0x420053 Name
    0x420054 NameType
    0x420055 NameValue
    0x4200ac ObjectGroupMember
    0x420057 ObjectType
    0x420058 Offset
    0x4200d4 OffsetItems
    0x420059 OpaqueDataType
    0x42005a OpaqueDataValue
    0x42005b OpaqueObject
    0x42005c Operation
    0x42005f PaddingMethod
    0x420064 PrivateKey
    0x420065 PrivateKeyTemplateAttribute
    0x420066 PrivateKeyUniqueIdentifier
    0x420069 ProtocolVersion
    0x42006a ProtocolVersionMajor
    0x42006b ProtocolVersionMinor
    0x420103 PSource
    0x42006c PublicExponent
    0x42006d PublicKey
    0x42006e PublicKeyTemplateAttribute
    0x42006f PublicKeyUniqueIdentifier
    0x420074 QueryFunction
    0x4200c5 RandomIv
    0x420077 RequestHeader
    0x420078 RequestMessage
    0x420079 RequestPayload
    0x42007a ResponseHeader
    0x42007b ResponseMessage
    0x42007c ResponsePayload
    0x42007d ResultMessage
    0x42007e ResultReason
    0x42007f ResultStatus
    0x420081 RevocationReason
    0x420082 RevocationReasonCode
    0x4200da RngAlgorithm
    0x420100 SaltLength
    0x420085 SecretData
    0x420086 SecretDataType
    0x420088 ServerInformation
    0x420089 SplitKey
    0x42008e StorageStatusMask
    0x42008f SymmetricKey
    0x4200ce TagLength
    0x420091 TemplateAttribute
    0x420092 TimeStamp
    0x420104 TrailerField
    0x420093 UniqueBatchItemId
    0x420094 UniqueIdentifier
    0x420099 Username
    0x42009b ValidityIndicator
    0x42009d VendorIdentification
}
