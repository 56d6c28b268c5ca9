# The README shows a terminal session. Its commands must print what it shows, apart from the time.
start_dev_node
awk '/^```/ { shown = ($0 == "```console"); next } shown' "$TOP/README.md" > session.txt
sed -n '/^\$ export PATH/d; s/^\$ //p' session.txt > commands.sh
grep --quiet "claviger decrypt" commands.sh
. ./commands.sh > printed.txt
without_time() { sed -E 's/[0-9-]+T[0-9:.]+Z/TIME/; s/ +/ /g; s/ $//'; }
diff <(grep --invert-match '^\$ ' session.txt | without_time) <(without_time < printed.txt)
