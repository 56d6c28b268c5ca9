//! The AWS KMS calls that Claviger does not support, each with an alternative.

use crate::reply::{ErrorCode, Refusal};

pub fn refuse_call(call: &str) -> Refusal {
    let advice = match call {
        "EnableKey" => {
            "an administrator must run `claviger key enable KEY`, and add `--version N` for each restored or disabled version"
        }
        "DeleteImportedKeyMaterial" => "use `claviger key destroy KEY --all`",
        "CancelKeyDeletion" => "an administrator must run `claviger key restore KEY --all --enable`",
        "GetKeyLastUsage" => "use `claviger key get KEY`",
        "GetParametersForImport" | "ImportKeyMaterial" => "use `claviger key import`",
        "CreateGrant" => "use `claviger role grant`",
        "RevokeGrant" | "RetireGrant" => "use `claviger role revoke`",
        "ListRetirableGrants" => "use `claviger role list`",
        "GenerateDataKeyPair" | "GenerateDataKeyPairWithoutPlaintext" => {
            "generate the key pair yourself, and call Encrypt on its private key"
        }
        "Encapsulate" | "Decapsulate" => "use Claviger's gRPC for ML-KEM",
        "ReplicateKey" | "UpdatePrimaryRegion" => {
            "every node already serves every key, whichever region the request names"
        }
        "CreateCustomKeyStore"
        | "DeleteCustomKeyStore"
        | "UpdateCustomKeyStore"
        | "DescribeCustomKeyStores"
        | "ConnectCustomKeyStore"
        | "DisconnectCustomKeyStore" => "Claviger has no custom key stores",
        _ => {
            let message = "X-Amz-Target must name an AWS KMS call, such as TrentService.Encrypt";
            return Refusal::new(ErrorCode::UnknownOperationException, message);
        }
    };
    let code = match call {
        "EnableKey" | "CancelKeyDeletion" => ErrorCode::AccessDeniedException,
        _ => ErrorCode::UnsupportedOperationException,
    };
    Refusal::new(code, format!("{call} is not supported: {advice}"))
}
