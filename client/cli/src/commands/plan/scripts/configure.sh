# Applies the plan to the open cluster. It removes nothing, and you can run it again.
status=$(claviger operator status --wait 10 2>&1) || {
  echo "$status" >&2
  fail "not all nodes are open. After custodians have offered their shares, run this script again"
}
# Just after it first opens, a cluster enables credentials and adds their calls to the policy. A concurrent change of the policy
# would seem to remove those calls, and would wait for custodians.
for _ in 1 2 3 4 5 6 7 8 9 10; do claviger credential list > /dev/null 2>&1 && break; sleep 1; done
unfinished=
if [ -e "$PENDING_KEY_POLICY" ]; then
  # The key policy needs a feature level that a new cluster reaches within seconds.
  for _ in 1 2 3 4 5 6 7 8 9 10; do claviger key policy > /dev/null 2>&1 && break; sleep 1; done
  # All nodes of a new cluster vote at first.
  [ -z "$ONLY_VOTERS" ] || run claviger operator promote "$ONLY_VOTERS" --only --yes --wait 120 || fail "the votes were not moved"
  if run claviger key policy --rotate-after-backup; then rm "$PENDING_KEY_POLICY"; else unfinished=yes; fi
fi
if [ -n "$MAX_ROTATION_PERIOD" ]; then
  run claviger key policy --max-rotation-period "$MAX_ROTATION_PERIOD" || unfinished=yes
fi
if [ -n "$SERVE_CUT_OFF" ]; then
  run claviger key policy --serve-cut-off "$SERVE_CUT_OFF" || unfinished=yes
fi
run claviger approval policy --add DestroyKeyVersion || unfinished=yes
for uri in $ADMINISTRATORS; do run claviger role grant "$uri" administrator || unfinished=yes; done
for uri in $AUDITORS; do run claviger role grant "$uri" auditor || unfinished=yes; done
for address in $SLOT_ADDRESSES; do run claviger operator slot add --addr "$address" || unfinished=yes; done
[ -z "$unfinished" ] || fail "not finished. Let custodians approve the requests above, or fix the errors. Then run this script again"
echo "The cluster is configured."
