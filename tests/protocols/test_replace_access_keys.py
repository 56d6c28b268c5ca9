"""deploy/replace-access-keys.sh. tests/years runs it with approvals."""

import json

from claviger_tests import TOP

SERVICE = "spiffe://example.org/claviger/service"
SCRIPT = TOP / "deploy/replace-access-keys.sh"


def list_credentials(manual):
    return {one["id"]: one for one in json.loads(manual.shell("claviger credential list --output json"))["credentials"]}


def test_only_valid_long_lived_keys_are_replaced_and_unused_replacements_delete_nothing(manual):
    manual.shell(f"""
        claviger credential create {SERVICE}/shop --tenant acme --expires 825 -o shop.token
        claviger credential create {SERVICE}/leaked --expires 825 -o leaked.token
        claviger role deny $(cut -d _ -f 2 leaked.token)
        for days in 10 90 never; do claviger credential create {SERVICE}/other --expires $days -o $days.token; done
    """)
    before = list_credentials(manual)
    manual.shell(f"{SCRIPT} create new")
    assert list_credentials(manual).keys() == before.keys(), "young keys stay"

    printed = manual.shell(f'date() {{ command date --date "40 days" "$@"; }}; export -f date; CLAVIGER_TENANT=other {SCRIPT} create new')
    for reason in ("is denied", "has expired", "was created for less than a year", "never expires"):
        assert reason in printed

    after = list_credentials(manual)
    (new,) = after.keys() - before.keys()
    assert after[new]["identity"] == f"{SERVICE}/shop"
    assert after[new]["tenant"].endswith("acme")

    assert "no program uses new/shop." in manual.shell(f"! {SCRIPT} delete-old new 2>&1")
    assert list_credentials(manual).keys() == after.keys()
