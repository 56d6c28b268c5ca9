# A node accepts the sections that docs/plan.md shows for protocols and the audit log.
read_toml() { sed -n '/^```toml/,/^```$/{/```/d;p}'; }

read_toml < "$TOP/deploy/three-hosts/README.md" | sed 's/claviger-\(.\).example.org/127.0.0.\1/' > plan.toml
sed -n '/^## The audit log/,/^## Add a person/p' "$TOP/docs/plan.md" | read_toml >> plan.toml
claviger plan plan.toml --out acme

CLAVIGERD_NODE_DATA_DIR=$PWD/data clavigerd check --config acme/host-1/clavigerd.toml | tee settings
for setting in :8200 :5696 :8443 :7004 :8444 'google = true' 'keep_days_min = 14'; do grep "$setting" settings; done
