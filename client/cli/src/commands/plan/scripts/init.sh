# Initializes the cluster, and writes the custodians' shares.
[ ! -e "$INITIAL_PLAN" ] || fail "this cluster is already initialized. Its shares were written to $PWD/shares"
for uri in $ADMINISTRATORS; do OPTIONS="$OPTIONS --administrator $uri"; done
for uri in $CUSTODIANS; do
  file=public-files/${uri##*/}.custodian.pub
  [ -e "$file" ] || fail "$PWD/$file is missing: ask ${uri##*/} to follow step 2 of their STEPS.txt"
  shown=$(claviger custodian show "$file" --output json)
  # The custodian's certificate could not offer a share that was made for another name.
  case $shown in
    *"\"$uri\""*) OPTIONS="$OPTIONS --custodian $file" ;;
    *) fail "$PWD/$file is not for $uri: ask ${uri##*/} to repeat step 2 of their STEPS.txt exactly" ;;
  esac
done
# shellcheck disable=SC2086
run claviger operator init $OPTIONS --out "$PWD/shares"
cp "$LAST_PLAN" "$INITIAL_PLAN"
