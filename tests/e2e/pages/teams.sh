# The whole page on a development node. teams.rs runs it on three nodes with a mesh.
clavigerd() { exec env clavigerd "$@" --listen "$PAGE_ADDRESS"; }
# A typing mistake fails too, so each refusal must have the right reason.
expect_denied() {
  if "$@" --output json 2> error; then return 1; fi
  tail -n 1 error | jq --exit-status '.error.reason == "denied"'
}
sed -E 's/^(.*)  # denied$/expect_denied \1/' "$TOP/docs/teams.md" > teams.md

TOP=$PWD run_page teams.md

claviger decrypt --key orders-eu order.clav | cmp - order.txt
as tina
expect_denied claviger decrypt --key orders-eu order.clav
