//! Keys with real nodes: `openssl` as a second opinion, RSA beside Raft, approved exports, and destroyed material on the disk.

use claviger_client::v1;
use claviger_core::record::Table;
use claviger_harness::approval::run_with_approvals;
use claviger_harness::cluster::{ProcessCluster, THRESHOLD};
use claviger_harness::dev_node::{DevBanner, spawn_dev_node_with_options, wait_until_open_and_parse_banner};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, encrypt_as_service, ensure_key};
use claviger_harness::folder::Folder;
use claviger_harness::load::new_client_for_nodes;
use claviger_harness::pki::path;
use claviger_harness::process::Process;
use claviger_harness::tool::binary;
use memchr::memmem;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const REPOSITORY_ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn start_dev_node_with_short_periods(folder: &Folder) -> (Process, DevBanner) {
    let mut node = spawn_dev_node_with_options(folder, &folder.join("node"), &["--short-periods"]).unwrap();
    let banner = wait_until_open_and_parse_banner(folder, &mut node).unwrap();
    (node, banner)
}

/// Runs a script in the folder of a development node. It can call `admin`, `app`, and `refused TEXT COMMAND...`.
fn run_bash_script_expecting_success(folder: &Folder, script: &str) {
    const FUNCTIONS: &str = r#"
        admin() ( . node/env && "$PROGRAM" "$@" )
        app() ( . node/env-app && "$PROGRAM" "$@" )
        refused() { if "${@:2}" 2> said; then false; else grep "$1" said || { cat said >&2; false; }; fi; }
    "#;
    let mut bash = Command::new("bash");
    bash.args(["-euxo", "pipefail", "-c", &[FUNCTIONS, script].concat()]).current_dir(folder.path());
    let result = bash
        .env("PROGRAM", binary("claviger").unwrap())
        .env("HOME", folder.path())
        .env("TOP", REPOSITORY_ROOT)
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&result.stderr);
    assert!(result.status.success(), "{}", &stderr[stderr.len().saturating_sub(2_000)..]);
}

#[test]
fn openssl_agrees_with_imported_keys_and_weak_ones_are_refused() {
    let folder = Folder::new("openssl").unwrap();
    let _node = start_dev_node_with_short_periods(&folder);
    run_bash_script_expecting_success(
        &folder,
        r#"
        admin key create wrapper -a rsa_oaep_4096_sha256_aes_256
        import() { admin key import "$1" "$2" -a "$1" --wrapping-key wrapper "${@:3}"; }
        seq 100000 > long; echo text > short
        openssl genrsa -traditional -out rsa 2048
        openssl ecparam -name secp384r1 -genkey | sed 's/$/\r/' > p384
        openssl genpkey -algorithm x25519 -outform der -out x25519

        signs() {
            import $1 $2
            app sign -k $1 long -o ours; openssl dgst "${@:3}" -prverify $2 -signature ours long
            openssl dgst "${@:3}" -sign $2 long | base64 > theirs; app verify -k $1 -s theirs long
            refused "not valid" app verify -k $1 -s theirs short
        }
        signs ec_sign_p384_sha384 p384 -sha384
        app sign -k ec_sign_p384_sha384 --digest "$(sha384sum long | cut -c -96)" -o ours
        openssl dgst -sha384 -prverify p384 -signature ours long
        openssl dgst -sha384 -binary long | app verify -k ec_sign_p384_sha384 -s ours --digest -
        refused "has 32 bytes" app sign -k ec_sign_p384_sha384 --digest <(sha256sum long)
        signs rsa_sign_pkcs1_2048_sha256 rsa -sha256
        signs rsa_sign_pss_2048_sha256 rsa -sha256 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
        refused "has PKCS #1 v1.5 padding" app verify -k rsa_sign_pss_2048_sha256 -s <(openssl dgst -sign rsa long) long
        openssl dgst -sign rsa -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max -out salty long
        refused "salt of 222 bytes" app verify -k rsa_sign_pss_2048_sha256 -s salty long
        refused "not valid" app verify -k rsa_sign_pss_2048_sha256 -s salty short
        modulus=$(app key public rsa_sign_pss_2048_sha256 --format jwk | jq -r '.n + "=="' | basenc -d --base64url | basenc -w0 --base16)
        [ "Modulus=$modulus" = "$(openssl rsa -in rsa -noout -modulus)" ]

        printf 0123456789abcdef0123456789abcdef > secret
        refused "holds text" import hmac_sha512 secret; import hmac_sha512 secret --format raw
        app sign -k hmac_sha512 short | base64 -d | cmp - <(openssl dgst -sha512 -binary -hmac "$(cat secret)" short)
        refused "sha256sum < FILE" app sign -k hmac_sha512 long
        refused "only for ECDSA and RSA" app sign -k hmac_sha512 --digest <(sha512sum long)
        refused "would replace it" app sign -k hmac_sha512 short -o short

        import rsa_decrypt_oaep_2048_sha256 rsa
        oaep() { openssl pkeyutl "$1" -inkey rsa -pkeyopt rsa_padding_mode:oaep -pkeyopt rsa_oaep_md:sha256; }
        oaep -encrypt < short | app decrypt -k rsa_decrypt_oaep_2048_sha256 | cmp - short
        app encrypt -k rsa_decrypt_oaep_2048_sha256 short | oaep -decrypt | cmp - short
        openssl pkeyutl -encrypt -inkey rsa -pkeyopt rsa_padding_mode:oaep -in short -out with-sha1
        refused "version N.*OAEP with sha256" app decrypt -k rsa_decrypt_oaep_2048_sha256 with-sha1
        refused "add --base64" app decrypt -k rsa_decrypt_oaep_2048_sha256 <(base64 with-sha1)

        agrees() {
            import $1 $2; app key public $1 > ours
            openssl genpkey "${@:3}" -out other; openssl pkey -in other -pubout -out theirs
            app decapsulate -k $1 theirs | base64 -d | cmp - <(openssl pkeyutl -derive -inkey other -peerkey ours)
        }
        agrees ecdh_p384 p384 -algorithm ec -pkeyopt group:P-384
        agrees ecdh_x25519 x25519 -algorithm x25519
        refused "curve of this key" app decapsulate -k ecdh_p384 theirs
        app decapsulate -k ecdh_x25519 theirs > shared; admin key rotate ecdh_x25519
        refused "has 2 versions" app decapsulate -k ecdh_x25519 theirs
        app decapsulate -k ecdh_x25519 --version 1 theirs | cmp - shared

        refused "RSA key of 1024 bits" import rsa_sign_pss_2048_sha256 <(openssl genrsa 1024)
        refused "below 65,537" import rsa_sign_pss_2048_sha256 <(openssl genrsa -3 2048)
        refused "RSA key of 2048 bits" import rsa_sign_pss_3072_sha256 rsa
        refused "algorithm ec_sign_p384_sha384" import ec_sign_p256_sha256 p384
        refused "passphrase" import ecdh_p384 <(openssl pkey -in p384 -aes256 -passout pass:secret)
    "#,
    );
}

#[test]
fn keys_of_other_tools_import_directly_or_as_the_error_advises() {
    let folder = Folder::new("other-tools").unwrap();
    let _node = start_dev_node_with_short_periods(&folder);
    run_bash_script_expecting_success(
        &folder,
        r#"
        admin key create wrapper -a rsa_oaep_4096_sha256_aes_256
        import() { admin key import "$1" "$2" -a "$1" --wrapping-key wrapper; }
        same() { app key public $1 | cmp - <(openssl pkey -in $2 -pubout); }
        advised() { refused "$1" import $2 $3; eval "import $2 $(grep -o '<([^)]*)' said | sed "s/FILE/$3 ${4:-}/")"; }
        jwk() { python3 -c 'import jwt, sys
kind = jwt.algorithms.get_default_algorithms()[sys.argv[1]]
print(kind.to_jwk(kind.prepare_key(sys.stdin.read())))' $1; }

        pss() { openssl genpkey -quiet -algorithm rsa-pss -pkeyopt rsa_keygen_bits:2048 "${@/#/-pkeyopt=rsa_pss_keygen_}"; }
        pss md:sha256 mgf1_md:sha256 saltlen:32 > pss; import rsa_sign_pss_2048_sha256 pss
        app sign -k rsa_sign_pss_2048_sha256 pss -o ours; openssl dgst -sha256 -prverify pss -signature ours pss
        refused "only signs with PSS" import rsa_sign_pkcs1_2048_sha256 pss
        pss md:sha512 mgf1_md:sha512 > limited; advised "is limited" rsa_sign_pss_2048_sha256 limited

        openssl req -x509 -newkey rsa:3072 -nodes -subj /CN=a -keyout rsa -out certificate
        import rsa_sign_pkcs1_3072_sha256 <(jwk RS256 < rsa); same rsa_sign_pkcs1_3072_sha256 rsa
        openssl pkcs12 -export -inkey rsa -in certificate -passout pass:word -out p12
        advised "PKCS #12" rsa_sign_pss_3072_sha256 p12 "-passin pass:word"; same rsa_sign_pss_3072_sha256 rsa
        refused "a P-521 key" import ecdh_p384 <(openssl ecparam -name secp521r1 -genkey)

        for kind in ed25519 ecdsa; do ssh-keygen -q -t $kind -N '' -f $kind; done
        refused "format of OpenSSH" import ec_sign_p256_sha256 ecdsa; eval "$(cut -s -d'`' -f2 said | sed s/FILE/ecdsa/g)"
        import ec_sign_ed25519 ed25519
        cmp <(app key public ec_sign_ed25519 | openssl pkey -pubin -outform der | tail -c 32) <(cut -d' ' -f2 ed25519.pub | base64 -d | tail -c 32)
        import ec_sign_p256_sha256 ecdsa.copy; same ec_sign_p256_sha256 ecdsa.copy
        import ecdh_p256 <(jwk ES256 < ecdsa.copy); same ecdh_p256 ecdsa.copy
        cmp <(app decapsulate -k ecdh_p256 <(app key public ecdh_p256 --format jwk)) <(app decapsulate -k ecdh_p256 <(app key public ecdh_p256))

        admin key create free --exportable
        openssl rsa -in rsa -RSAPublicKey_out -out pkcs1; jwk RS256 < pkcs1 > public.jwk
        for to in pkcs1 certificate public.jwk; do
            admin key export free --version 1 --to $to -o $to.wrapped
            head -c 384 $to.wrapped | openssl pkeyutl -decrypt -inkey rsa -pkeyopt rsa_padding_mode:oaep -pkeyopt rsa_oaep_md:sha256 > one-time
        done
    "#,
    );
}

#[test]
fn keys_that_were_stored_in_format_2_open_also_without_claviger() {
    let folder = Folder::new("format-2").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-2/keys.tar.gz""#);
    let _node = start_dev_node_with_short_periods(&folder);
    run_bash_script_expecting_success(
        &folder,
        r#"
        admin operator snapshot save --out now.snapshot
        for name in short long; do
            app decrypt -k portable -c year=2026 $name.clav | cmp - $name.txt
            python3 -B "$TOP/docs/vectors/read.py" now.snapshot --key-file node/slot.key --context year=2026 --decrypt $name.clav | cmp - $name.txt
        done
        for file in *.sig; do app verify -k ${file%.sig} -s $file short.txt; done
        for file in *.pub; do app key public ${file%.pub} | cmp - $file; done
        same() { admin "${@:2}" --output json | jq --exit-status --slurpfile kept $1 'contains($kept[0] | del(.revision))'; }
        same states.json key get states
        same tenant.json tenant get acme
    "#,
    );
}

/// The stored node has security keys, whose table is not among the shared ones of the state hash.
#[test]
fn python_reader_opens_bound_streams_and_distinguishes_keys_with_one_id() {
    let folder = Folder::new("reader").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-2/security-keys.tar.gz""#);
    let _node = start_dev_node_with_short_periods(&folder);
    run_bash_script_expecting_success(
        &folder,
        r#"
        admin key create generated; admin key create wrapper -a rsa_oaep_4096_sha256_aes_256
        # This waits for feature level 7, without which streams are not bound.
        admin tenant set acme --objects 10
        for twin in 1 2; do
            openssl rand -out secret 32
            admin key import twin$twin secret -a aes_256_gcm --format raw --wrapping-key wrapper --version-id $(printf %032d%08d%016d 7 1 $twin)
        done
        seq 100000 > long
        for key in generated twin1 twin2; do app encrypt -k $key -c year=2026 long -o $key.clav; done
        admin operator snapshot save --out now.snapshot
        reader() { python3 -B "$TOP/docs/vectors/read.py" now.snapshot --key-file node/slot.key "$@"; }
        for file in *.clav; do
            [ $(od -An -j75 -N1 -tu1 $file) = 1 ]
            reader --context year=2026 --decrypt $file | cmp - long
        done
        refused "another key or context" reader --context year=2027 --decrypt generated.clav
    "#,
    );
}

#[test]
fn data_stored_at_feature_level_7_still_opens() {
    let folder = Folder::new("format-3").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-3/level-7.tar.gz""#);
    let _node = start_dev_node_with_short_periods(&folder);
    run_bash_script_expecting_success(
        &folder,
        r#"
        admin operator snapshot save --out now.snapshot
        for key in plain portable; do
            app decrypt -k $key -c year=2026 $key.clav | cmp - long.txt
            python3 -B "$TOP/docs/vectors/read.py" now.snapshot --key-file node/slot.key --context year=2026 --decrypt $key.clav | cmp - long.txt
        done
        app key public tokens --format jwks | cmp - tokens.jwks
        admin tenant get acme --output json | jq --exit-status --slurpfile kept tenant.json 'contains($kept[0] | del(.revision))'
        admin object list --destroyed --tenant acme | grep '"destroyed"'
        admin object restore destroyed --tenant acme
        app object export destroyed --tenant acme --out restored.bin
        cmp destroyed.bin restored.bin
    "#,
    );
}

#[test]
fn grants_and_audit_records_of_teams_still_open() {
    let folder = Folder::new("format-3-teams").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-3/teams.tar.gz""#);
    // The independent reader needs a log that ends with a signed head.
    run_bash_script_expecting_success(&folder, "mkdir log && cp node/data/files/audit-* log");
    let _node = start_dev_node_with_short_periods(&folder);
    run_bash_script_expecting_success(
        &folder,
        r#"
        app decrypt -k tenants/shop/keys/orders-eu order.clav | cmp - order.txt
        admin role list --output json | jq --exit-status --slurpfile kept roles.json '.roles | contains($kept[0].roles)'
        admin audit search --since 2026-12-01 --operation DeleteRole > deleted.txt
        grep 'ns/gone/sa/job.*took decrypt tenants/shop/keys/old-\*' deleted.txt
        admin operator snapshot save --out now.snapshot
        python3 -B "$TOP/docs/vectors/read.py" now.snapshot --key-file node/slot.key --audit log/* > read.txt
        grep 'tenants/shop/keys/orders-eu outcome 2 from 127.0.0.1 .* version 1 tenant' read.txt
    "#,
    );
}

#[test]
fn credentials_and_issuers_still_open() {
    let (folder, port) =
        (Folder::new("format-3-credentials").unwrap(), claviger_harness::ports::free().unwrap().to_string());
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-3/credentials.tar.gz""#);
    let mut node = spawn_dev_node_with_options(&folder, &folder.join("node"), &["--token-grpc", &port]).unwrap();
    wait_until_open_and_parse_banner(&folder, &mut node).unwrap();
    let script = r#"
        admin credential list --output json | jq --exit-status --slurpfile kept credentials.json '.credentials | contains($kept[0].credentials)'
        admin issuer list --output json | jq --exit-status --slurpfile kept issuers.json '.issuers == $kept[0].issuers'
        admin audit search --since 2026-12-01 --operation DeleteCredential > deleted.txt
        grep 'credential CLAV.*ns/gone/sa/job' deleted.txt
        . node/env
        for file in access.key job.jwt; do
            CLAVIGER_ADDR=$port CLAVIGER_CERT= CLAVIGER_KEY_FILE= CLAVIGER_TOKEN_FILE=$file "$PROGRAM" decrypt -k tenants/shop/keys/orders order.clav | cmp - order.txt
        done
    "#;
    run_bash_script_expecting_success(&folder, &format!("port={port}{script}"));
}

#[test]
fn subjects_with_several_credentials_and_issuers_with_many_keys_still_open() {
    let (folder, port) =
        (Folder::new("format-4-claims").unwrap(), claviger_harness::ports::free().unwrap().to_string());
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-4/claims.tar.gz""#);
    let mut node = spawn_dev_node_with_options(&folder, &folder.join("node"), &["--token-grpc", &port]).unwrap();
    wait_until_open_and_parse_banner(&folder, &mut node).unwrap();
    let script = r#"
        whoami() ( . node/env && CLAVIGER_ADDR=$port CLAVIGER_CERT= CLAVIGER_KEY_FILE= CLAVIGER_TOKEN_FILE=$1 "$PROGRAM" whoami )
        admin issuer list --output json | jq --exit-status '.issuers[0].key_ids | length == 64'
        for name in job roles uid; do
            whoami $name.jwt > who.txt
            grep "ns/shop/sa/$name" who.txt
        done
        # The credential that 0.3.0 stored still matches no list. The audit log names it.
        whoami list.jwt && false
        admin audit search --refused > refused.txt
        grep 'sa/job  credential CLAV.*  other claims' refused.txt

        id=$(admin credential list --output json | jq -r '.credentials[] | select(.identity | endswith("/roles")) | .id')
        admin role deny "$id"
        admin credential delete "$id" 2> deleted.txt
        grep 'still work if they match.*sa/uid' deleted.txt
        CLAVIGER_TENANT=shop admin credential create spiffe://example.org/ns/shop/sa/roles --issuer ci --subject shop --claim roles=deploy 2> created.txt
        grep "claviger role allow $id" created.txt
        grep 'CLAVIGER_TENANT.*--tenant shop' created.txt
    "#;
    run_bash_script_expecting_success(&folder, &format!("port={port}{script}"));
}

#[test]
fn aliases_annotations_and_wide_names_still_open() {
    let folder = Folder::new("format-4-aliases").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-4/aliases.tar.gz""#);
    let mut node = spawn_dev_node_with_options(&folder, &folder.join("node"), &[]).unwrap();
    wait_until_open_and_parse_banner(&folder, &mut node).unwrap();
    let script = r#"
        admin key get KEK-Orders > key.txt
        for text in 'Für Bestellungen' 'Cost Centre.*4711' shop/orders; do grep "$text" key.txt; done
        admin key alias list | grep 'shop/orders.*KEK-Orders'
        admin role get spiffe://example.org/ns/kafka/sa/proxy | grep -F 'KEK-*'
        admin audit search --since 2026-12-01 --key KEK-Orders | grep 'DeleteAlias.*aliases/old000'
        app decrypt -k KEK-Orders message.clav | cmp - message
        for file in *.sig; do app verify -k "${file%.sig}" --hash sha384 -s "$file" message; done
    "#;
    run_bash_script_expecting_success(&folder, script);
}

#[test]
fn stored_waiting_rotation_finishes_after_a_backup() {
    let folder = Folder::new("format-5-rotation").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-5/waiting-rotation.tar.gz""#);
    let _node = start_dev_node_with_short_periods(&folder);
    let script = r#"
        admin key policy --output json | jq --exit-status .policy.rotate_after_backup
        admin doctor > doctor.txt || true
        for text in 'newest key material is in no backup' 'rotation of default/orders waits'; do grep "$text" doctor.txt; done
        admin operator snapshot save --out now.snapshot
        admin key rotate orders --output json | jq --exit-status '.key.primary_version == 2'
        echo text | app encrypt -k orders -o text.clav
        python3 -B "$TOP/docs/vectors/read.py" now.snapshot --key-file node/slot.key --decrypt text.clav | grep -x text
    "#;
    run_bash_script_expecting_success(&folder, script);
}

#[test]
fn stored_key_policy_is_still_enforced() {
    let folder = Folder::new("format-5-key-policy").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-5/key-policy.tar.gz""#);
    let _node = start_dev_node_with_short_periods(&folder);
    let script = r#"
        admin key policy --tenant cards --output json | jq --exit-status '.policy == {
            max_rotation_period_seconds: 7776000, min_destroy_wait_seconds: 3888000, rotate_after_backup: false,
            allowed_algorithms: ["aes_256_gcm", "ec_sign_p384_sha384"], forbid_exportable: true, forbid_import: true, require_hsm: true
        }'
        admin tenant get cards | grep '1 of 10 keys'
        refused require_hsm admin key create new --tenant cards
        refused forbid_exportable admin key create new --exportable
    "#;
    run_bash_script_expecting_success(&folder, script);
}

#[test]
fn keys_in_an_hsm_still_open_and_sign() {
    let folder = Folder::new("format-4-hsm-keys").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-4/hsm-keys.tar.gz""#);
    // This node has no HSM. It also renews the certificates.
    let mut node = spawn_dev_node_with_options(&folder, &folder.join("node"), &[]).unwrap();
    wait_until_open_and_parse_banner(&folder, &mut node).unwrap();
    let script = r#"
        for file in *.sig; do app verify -k "${file%.sig}" --version 1 -s "$file" message; done
        admin key get attached > key.txt
        for text in '1 .*attached in HSM' '2 (next) .*generated in HSM' '1  *0a1b2c'; do grep "$text" key.txt; done
        refused 'cannot use it now' app sign -k attached message -o new
    "#;
    run_bash_script_expecting_success(&folder, script);
    node.kill().unwrap();
    let script = r#"
        . node/env
        export CLAVIGERD_HSM_MODULE=$("$TOP/tools/testing/softhsm-module")
        SOFTHSM2_CONF=softhsm2.conf CLAVIGERD_LISTEN_CLIENTS=$CLAVIGER_ADDR "${PROGRAM}d" run --config node/clavigerd.toml > log 2>&1 &
        trap "kill $!; wait" EXIT
        for _ in {1..300}; do if admin key rotate attached; then break; else sleep 0.1; fi; done
        admin key get attached --output json | grep '"primary_version": *2'
        for file in *.sig; do app sign -k "${file%.sig}" message -o "$file.new"; done
        cmp ec_sign_ed25519.sig{,.new}
    "#;
    run_bash_script_expecting_success(&folder, script);
}

#[test]
fn aes_keys_in_an_hsm_still_open_and_decrypt() {
    let folder = Folder::new("format-5-hsm-encryption").unwrap();
    run_bash_script_expecting_success(&folder, r#"tar -xzf "$TOP/tests/compat/format-5/hsm-encryption.tar.gz""#);

    // This node has no HSM. It also renews the certificates.
    let mut node = spawn_dev_node_with_options(&folder, &folder.join("node"), &[]).unwrap();
    wait_until_open_and_parse_banner(&folder, &mut node).unwrap();
    let script = r#"
        admin key get wrappable | grep 'under wrap'
        refused 'claviger key confirm-backup' admin key rotate cards
    "#;
    run_bash_script_expecting_success(&folder, script);
    node.kill().unwrap();

    let script = r#"
        . node/env
        export CLAVIGERD_HSM_MODULE=$("$TOP/tools/testing/softhsm-module")
        SOFTHSM2_CONF=softhsm2.conf CLAVIGERD_LISTEN_CLIENTS=$CLAVIGER_ADDR "${PROGRAM}d" run --config node/clavigerd.toml > log 2>&1 &
        trap "kill $!; wait" EXIT
        for _ in {1..300}; do if admin key confirm-backup cards --version 2; then break; else sleep 0.1; fi; done
        admin key rotate cards
        for file in message long; do app decrypt -k cards $file.clav | cmp - $file; done
    "#;
    run_bash_script_expecting_success(&folder, script);
}

#[test]
fn slow_rsa_decryption_delays_neither_raft_nor_other_calls() {
    block_on_test_with_timeout(async {
        let cluster =
            ProcessCluster::start_open_with_env(3, "rsa", &[("CLAVIGERD_LIMITS_THREADS", "1")]).await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let (name, (leader, _)) = ("tenants/default/keys/rsa", cluster.wait_for_leader(None).await.unwrap());
        let tool = cluster.cli_at_node_as(leader, &cluster.administrator).unwrap();
        tool.must(&["key", "create", name, "--algorithm", "rsa_decrypt_oaep_4096_sha256"]).unwrap();
        let client = new_client_for_nodes(&cluster, &[leader], &cluster.service).unwrap();
        let ciphertext = client.encrypt(name, "text", &[]).await.unwrap().ciphertext;
        // These share one stream.
        let together =
            futures_util::future::join_all((0..100).map(|_| client.decrypt(name, ciphertext.clone(), &[]))).await;
        assert!(together.into_iter().all(|clear| clear.unwrap().plaintext == "text"));

        let request = v1::DecryptRequest { name: name.into(), ciphertext, ..Default::default() };
        let (connection, mut slow) =
            (cluster.connect(leader, &cluster.service).await.unwrap(), tokio::task::JoinSet::new());
        // Few batches wait at once: behind all the others, the last one would miss its deadline on a busy machine.
        for _ in 0..BATCHES_AT_ONCE {
            let batch = v1::BatchDecryptRequest { requests: vec![request.clone(); 10], read: None };
            let mut crypto = connection.crypto();
            slow.spawn(async move {
                for _ in 0..BATCHES / BATCHES_AT_ONCE {
                    crypto.batch_decrypt(batch.clone()).await.unwrap();
                }
            });
        }
        // A write needs several turns of the leader's only thread. If batches ran there, at least one would run between two turns.
        let (mut keys, mut writes) = (cluster.connect(leader, &cluster.administrator).await.unwrap().keys(), 0);
        while !slow.is_empty() {
            keys.create_key(v1::CreateKeyRequest { name: format!("{name}-{writes}"), ..Default::default() })
                .await
                .unwrap();
            writes += 1;
            while slow.try_join_next().map(Result::unwrap).is_some() {}
        }
        assert!(writes > BATCHES / 2, "only {writes} writes beside {BATCHES} batches");
        encrypt_as_service(&cluster, leader, TEST_KEY, b"still here").await.unwrap();
    });
}

const BATCHES: usize = 30;
const BATCHES_AT_ONCE: usize = 3;

#[test]
fn export_always_needs_approval_and_import_does_when_role_changes_do() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "export").await.unwrap();
        let (tool, [to, out]) =
            (cluster.cli_as(&cluster.administrator), ["to.pem", "out"].map(|name| cluster.folder.join(name)));
        tool.must(&["key", "create", "free", "--exportable"]).unwrap();
        tool.must(&["key", "create", "to", "--algorithm", "rsa_decrypt_oaep_3072_sha256"]).unwrap();
        fs::write(&to, tool.must(&["key", "public", "to"]).unwrap().stdout).unwrap();
        let export = ["key", "export", "free", "--version", "1", "--to", path(&to), "-o", path(&out)];
        run_with_approvals(&cluster, &cluster.custodians[..THRESHOLD], &export).unwrap();
        fs::remove_file(&out).expect("it was exported");
        assert!(tool.run(&export).unwrap().stderr.contains("3 more custodians must approve") && !out.exists());

        // The repeated command wraps the file again, and must count as the same call.
        tool.must(&["key", "create", "wrapper", "--algorithm", "rsa_oaep_4096_sha256_aes_256"]).unwrap();
        tool.must(&["approval", "policy", "--approvals", "2", "--operation", "SetRole", "--operation", "DeleteRole"])
            .unwrap();
        fs::write(&out, [200; 32]).unwrap();
        let import = ["key", "import", "known", path(&out), "--algorithm", "aes_256_gcm", "--wrapping-key", "wrapper"];
        run_with_approvals(&cluster, &cluster.custodians[..2], &import).unwrap();

        // An export for a wrapping key can still be imported after that key was rotated, until its version is disabled.
        fs::write(&to, tool.must(&["key", "public", "wrapper"]).unwrap().stdout).unwrap();
        fs::remove_file(&out).unwrap();
        run_with_approvals(&cluster, &cluster.custodians[..THRESHOLD], &export).unwrap();
        tool.must(&["key", "rotate", "wrapper"]).unwrap();
        let import =
            |name| ["key", "import", name, path(&out), "--wrapped", "-a", "aes_256_gcm", "--wrapping-key", "wrapper"];
        run_with_approvals(&cluster, &cluster.custodians[..2], &import("moved")).unwrap();
        tool.must(&["key", "disable", "wrapper", "--version", "1"]).unwrap();
        assert!(tool.run(&import("late")).unwrap().stderr.contains("for a version that is not enabled"));
    });
}

fn is_in_any_file(folder: &Path, bytes: &[u8]) -> bool {
    fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).any(|path| match path.is_dir() {
        true => is_in_any_file(&path, bytes),
        false => fs::read(path).is_ok_and(|content| memmem::find(&content, bytes).is_some()),
    })
}

#[test]
fn destroyed_material_leaves_the_log_and_the_table_files() {
    let folder = Folder::new("destroyed").unwrap();
    let (node, DevBanner { administrator, .. }) = start_dev_node_with_short_periods(&folder);
    run_bash_script_expecting_success(
        &folder,
        "admin key create doomed --destroy-after 1s; admin operator snapshot save --out before.snapshot",
    );
    // Find the only material record: its key has 49 bytes, and its ciphertext starts within the next 30.
    let snapshot = fs::read(folder.join("before.snapshot")).unwrap();
    let record = memmem::find(&snapshot, &[&[49, Table::Material as u8][..], &[0; 16]].concat()).unwrap();
    let sealed = &snapshot[record + 120..record + 152];
    // A node cleans its disk after its initialization, too. That must not be what removes the material.
    let cleaned = |times| {
        let began = Instant::now();
        while fs::read_to_string(node.log()).unwrap().matches("old keys were removed from this disk").count() < times {
            assert!(began.elapsed() < Duration::from_secs(240), "the disk was not cleaned");
            // Each step waits for the next change, and each call causes one.
            administrator.must(&["key", "list"]).unwrap();
            std::thread::sleep(Duration::from_millis(500));
        }
    };
    cleaned(1);
    assert!(is_in_any_file(&folder.join("node"), sealed));
    administrator.must(&["key", "destroy", "doomed", "--all"]).unwrap();
    cleaned(2);
    assert!(!is_in_any_file(&folder.join("node"), sealed));
}

#[test]
fn pyjwt_accepts_each_token_with_the_key_set_from_before_the_last_rotation() {
    let folder = Folder::new("jwt").unwrap();
    let _node = start_dev_node_with_short_periods(&folder);
    run_bash_script_expecting_success(
        &folder,
        r#"
        part() { basenc -w0 --base64url | tr -d =; }
        verify='import jwt, sys
token, keys = open("token").read().strip(), jwt.PyJWKSet.from_json(open("published").read())
key = keys[jwt.get_unverified_header(token)["kid"]]
assert jwt.decode(token, key.key, algorithms=[sys.argv[1]]) == {"sub": "app"}'
        for pair in ES256:ec_sign_p256_sha256 ES384:ec_sign_p384_sha384 EdDSA:ec_sign_ed25519 PS256:rsa_sign_pss_2048_sha256; do
            alg=${pair%:*} key=${pair#*:}
            admin key create $key -a $key; admin key prepare $key
            for version in 2 3 4; do
                app key public $key --format jwks > published
                admin key rotate $key 2> warning; grep "less than an hour old" warning
                [ "$(app key public $key --format jwks --output json | jq .primary_version)" = $version ]
                header=$(jq -njc --arg alg $alg --arg kid tenants/default/keys/$key/versions/$version '$ARGS.named' | part)
                printf %s.%s $header "$(printf '{"sub":"app"}' | part)" > signed
                app sign -k $key --version $version --format jws signed > signature
                echo "$(cat signed).$(cat signature)" > token
                python3 -c "$verify" $alg
                app verify -k $key -s signature signed
            done
        done

        app key public ec_sign_p256_sha256 --version 1 > in-the-devices
        app sign -k ec_sign_p256_sha256 --version 1 signed -o old; openssl dgst -sha256 -verify in-the-devices -signature old signed
        refused "only after a rotation" app sign -k ec_sign_p256_sha256 --version 5 signed
        [ "$(admin audit search --operation sign --output csv | grep -c SignVersion)" = 14 ]

        app sign -k ec_sign_p256_sha256 --version 1 signed --output json > old.json
        { app verify -k ec_sign_p256_sha256 -s old.json signed 2>&1 || true; } | grep -e 'give --version 1'
        app verify -k ec_sign_p256_sha256 -s old.json --version 1 signed
        [ "$(admin key get ec_sign_p256_sha256 | grep -o '^.* (next)')" = "5 (next)" ]

        admin key disable ec_sign_p256_sha256 --version 5
        admin key list | grep -E "/ec_sign_p256_sha256 +enabled"
        admin key rotate ec_sign_p256_sha256 2> warning; grep "version 4 is still the primary one" warning
    "#,
    );
}
