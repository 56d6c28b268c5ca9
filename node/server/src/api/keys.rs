//! The life cycle of keys: `claviger.v1.Keys`.

use super::convert::*;
use claviger_proto::v1::keys_server::Keys;

implement_service! {
    Keys {
        CreateKey create_key: parse_create_key => service.create_key => create_key_response(key, revision);
        CreateKeyWithOptions create_key_with_options:
            parse_create_key_with_options => service.create_annotated_key(req, annotations)
            => create_key_response(key, revision);
        UpdateKeyAnnotations update_key_annotations:
            parse_update_key_annotations => service.update_key_annotations(req, change)
            => update_key_annotations_response;
        CreateAlias create_alias: parse_create_alias => service.create_alias => create_alias_response(alias, revision);
        UpdateAlias update_alias: parse_update_alias => service.update_alias => update_alias_response(alias, revision);
        DeleteAlias delete_alias:
            parse_delete_alias => service.delete_alias(name, idempotency_key) => delete_alias_response(alias, revision);
        ListAliases list_aliases:
            parse_list_aliases => service.list_aliases(tenant, query) => list_aliases_response(list, revision);
        GetKey get_key: parse_get_key => service.get_key(name, read) => get_key_response;
        ListKeys list_keys: parse_list_keys => service.list_keys => list_keys_response;
        UpdateKey update_key: parse_update_key => service.update_key => update_key_response(key, revision);
        EnableKey enable_key: parse_enable_key => service.enable_key => enable_key_response(key, revision);
        DisableKey disable_key: parse_disable_key => service.disable_key => disable_key_response(key, revision);
        RotateKey rotate_key: parse_rotate_key => service.rotate_key => rotate_key_response(key, revision);
        ForceRotateKey force_rotate_key:
            parse_force_rotate_key => service.force_rotate_key => rotate_key_response(key, revision);
        UpdateKeyPolicy update_key_policy:
            parse_update_key_policy => service.update_key_policy => update_key_policy_response(policy, revision);
        PrepareKeyVersion prepare_key_version:
            parse_prepare_key_version => service.prepare_key_version => prepare_key_version_response(key, revision);
        GetPublicKey get_public_key:
            parse_get_public_key => service.get_public_key => get_public_key_response(key, revision);
        GetPublicKeySet get_public_key_set:
            parse_get_public_key_set => service.get_public_key_set(name, read)
            => get_public_key_set_response(set, revision);
        EnableKeyVersion enable_key_version:
            parse_enable_key_version => service.enable_key_version => enable_key_version_response(key, revision);
        DisableKeyVersion disable_key_version:
            parse_disable_key_version => service.disable_key_version => disable_key_version_response(key, revision);
        DestroyKeyVersion destroy_key_version:
            parse_destroy_key_version => service.destroy_key_version => destroy_key_version_response(key, revision);
        RestoreKeyVersion restore_key_version:
            parse_restore_key_version => service.restore_key_version => restore_key_version_response(key, revision);
        ImportKey import_key: parse_import_key => service.import_key => import_key_response(outcome, revision);
        AttachKey attach_key: parse_attach_key => service.attach_key => attach_key_response(key, revision);
        ConfirmHsmBackup confirm_hsm_backup:
            parse_confirm_hsm_backup => service.confirm_hsm_backup => confirm_hsm_backup_response(key, revision);
        ExportKeyVersion export_key_version:
            parse_export_key_version => service.export_key_version => export_key_version_response(key, revision);
        ListTenants list_tenants: parse_list_tenants => service.list_tenants => list_tenants_response(list, revision);
        GetTenant get_tenant: parse_get_tenant => service.get_tenant(tenant, read) => get_tenant_response;
        UpdateTenant update_tenant:
            parse_update_tenant => service.update_tenant(tenant, req, idempotency_key) => update_tenant_response;
    }
}
