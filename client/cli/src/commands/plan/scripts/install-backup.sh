etc=/etc/claviger-backup
metrics=/var/lib/claviger-backup/claviger.prom

read_metric() { sed -n "s/^claviger_backup_$1{.*} //p" $metrics 2> /dev/null || echo 0; }

# Sends a test message with the user and the restrictions of the daily check.
test_notify() {
  if [ ! -s "$here/notify" ]; then
    echo "The daily check writes only to this host's journal. To reach a person, set notify in the plan." >&2
    return
  fi

  set --
  while IFS= read -r line; do set -- "$@" -p "$line"; done << END
$(sed '1,/^ExecStart=/d; /^#/d' "$here/claviger-doctor.service")
END
  systemd-run --quiet --pipe --wait --collect "$@" claviger doctor --notify "sh $etc/notify" --notify-test < /dev/null ||
    fail "the notify command failed for the user claviger-backup. Fix it on this host or in the plan, and run this script again"
  echo "The daily check has sent a test message. Make sure that it has arrived."
}

[ ! -s "$here/notify" ] || claviger doctor --help | grep -q -e --notify ||
  fail "this host's claviger is too old for notify. Upgrade the package, and run this script again"
check_cas "$here/ca.crt" $etc/ca.crt
[ -e "$here/tls.key" ] || { [ -e $etc/backup.key ] && has_same_key "$here/tls.crt" $etc/backup.crt; } ||
  fail "this host lacks the backup's key, so no file was changed. First deny the old key, in the plan's directory:
\`claviger role deny --file $FOLDER/tls.crt\`. For a new key, then delete that file, and run \`claviger plan\` again"

install_cas "$here/ca.crt" $etc/ca.crt 644 root
install -m 644 "$here/tls.crt" $etc/backup.crt
[ ! -e "$here/tls.key" ] || install -m 600 -o claviger-backup -g claviger-backup "$here/tls.key" $etc/backup.key
install_config env $etc/env 600 root
install_config unit.conf /etc/systemd/system/claviger-backup.service.d/plan.conf 644 root
install_config notify $etc/notify 640 claviger-backup
for name in claviger-doctor.service claviger-doctor.timer claviger-serving.service claviger-serving.timer; do
  install_config $name /etc/systemd/system/$name 644 root
done

systemctl daemon-reload
systemctl --quiet enable --now claviger-doctor.timer
if [ ! -s "$here/notify" ]; then
  systemctl --quiet disable --now claviger-serving.timer
elif claviger doctor --help | grep -q -e --serving; then
  systemctl --quiet enable --now claviger-serving.timer
else
  echo "This host's claviger is too old to check every minute. Upgrade the package, and run this script again." >&2
fi
systemctl stop claviger-backup
# The metrics of another destination would look like a success.
grep -q -s -F "{to=\"$TO\"}" $metrics || rm -f $metrics
case $TO in
  /*)
    hint="Check that configure.sh has finished, and that the user claviger-backup can write to $TO"
    if [ -z "$(ls -A "$TO" 2> /dev/null)" ]; then
      [ -d "$TO" ] || [ "$(read_metric last_success_timestamp_seconds)" = 0 ] || fail "$TO had backups, and is gone. Is its disk mounted?"
      install -d -m 700 -o claviger-backup -g claviger-backup "$TO"
    fi ;;
  *)
    hint="Check that configure.sh has finished, and put the bucket's credentials into $etc/credentials.env"
    [ -e $etc/credentials.env ] || install -m 600 /dev/null $etc/credentials.env ;;
esac
# After an earlier success, the unit may wait an hour before it tries the new settings.
has_failed=
if [ "$(read_metric last_success_timestamp_seconds)" != 0 ]; then
  systemd-run --quiet --pipe --collect -p User=claviger-backup -p StateDirectory=claviger-backup -p EnvironmentFile=$etc/env \
    -p EnvironmentFile=-$etc/credentials.env claviger-backup once --metrics $metrics < /dev/null || has_failed=yes
fi
failures=$(read_metric failures_total)
systemctl --quiet enable --now claviger-backup
[ -z "$has_failed" ] || fail "a backup with these settings failed. $hint. Then run this script again"

for _ in $(seq 300); do
  if [ "$(read_metric last_success_timestamp_seconds)" != 0 ]; then
    echo "Backups run every hour, and after each new key. The last verified backup in $TO is from $(date -d "@$(read_metric last_success_timestamp_seconds)")."
    test_notify
    exit
  fi
  if [ "$(read_metric failures_total)" != "$failures" ] || ! systemctl --quiet is-active claviger-backup; then break; fi
  sleep 1
done
fail_with_log claviger-backup "there is no backup yet. $hint. Then run this script again"
