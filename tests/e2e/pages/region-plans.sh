# Both plans of docs/regions.md survive the loss of each region, and the nodes accept their configurations.
for number in 1 2; do
  awk -v wanted=$number '/^```/ { code = ($0 == "```toml" && ++seen == wanted); next } code' "$TOP/docs/regions.md" > plan.toml
  claviger plan plan.toml --out "acme-$number" > said 2>&1
  if grep warning said; then exit 1; fi

  CLAVIGERD_NODE_DATA_DIR=$PWD/data clavigerd check --config "acme-$number/host-5/clavigerd.toml" > "settings-$number"
done

grep 'location = "south"' settings-1
grep 'witness = true' settings-2
