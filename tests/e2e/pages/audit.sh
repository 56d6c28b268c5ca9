# The commands of the three pages about the audit log, with the system's directories replaced by ours.
start_dev_node
claviger key create invoices
for page in audit audit-feed unusual-use; do
  sed -E -e 's#/etc/claviger/tls/#dev/tls/#; s#/var/lib/claviger/#dev/data/#' -e 's#/var/(lib|log)/[a-z_-]+/##g' \
    -e 's/^ *claviger audit tail --follow .*/& \&/' "$TOP/docs/$page.md" > $page.md
done

TOP=$PWD run_page audit-feed.md "Feed the audit log to a log collector"
feed=$!
claviger key rotate invoices
timeout 60 sh -c 'until grep -qs RotateKey audit.jsonl; do sleep 0.1; done'
kill $feed
wait $feed || true
TOP=$PWD run_page audit-feed.md "Find and refill missing records"
grep --quiet CreateKey refill.jsonl

TOP=$PWD run_page unusual-use.md
grep --quiet CreateKey export.jsonl
# The line at the prompt, and the line of the crontab.
sed -En 's#^    (\$|\*/10[ *]+) ##p' unusual-use.md | bash -e
grep --quiet --line-regexp "claviger_unusual_complete 1" claviger-unusual.prom

# A node signs the end of its log when it stops.
kill "${node:?}"
wait "$node"
TOP=$PWD run_page audit.md
