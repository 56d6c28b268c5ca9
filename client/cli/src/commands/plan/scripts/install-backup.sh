etc=/etc/claviger-backup
metrics=/var/lib/claviger-backup/claviger.prom

read_metric() { sed -n "s/^claviger_backup_$1{.*} //p" $metrics 2> /dev/null || echo 0; }

[ ! -e $etc/ca.crt ] || cmp -s "$here/ca.crt" $etc/ca.crt ||
  fail "this host backs up a cluster with another CA, so no file was changed. To replace those settings, delete $etc/ca.crt"
install -m 644 "$here/ca.crt" $etc/ca.crt
install -m 644 "$here/tls.crt" $etc/backup.crt
install -m 600 -o claviger-backup -g claviger-backup "$here/tls.key" $etc/backup.key
install_config env $etc/env 600 root
install_config unit.conf /etc/systemd/system/claviger-backup.service.d/plan.conf 644 root

systemctl daemon-reload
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
    exit
  fi
  if [ "$(read_metric failures_total)" != "$failures" ] || ! systemctl --quiet is-active claviger-backup; then break; fi
  sleep 1
done
fail_with_log claviger-backup "there is no backup yet. $hint. Then run this script again"
