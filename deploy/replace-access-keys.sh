#!/usr/bin/env bash
# Replaces the long-lived access keys of all programs, without downtime. Needs jq, and `claviger` with an administrator's certificate.
#
#   replace-access-keys.sh create DIRECTORY       write one new key for each old key, as PROGRAM.OLD_ID.token
#   replace-access-keys.sh delete-old DIRECTORY   delete each old key whose replacement was used, and remove that file
#
# A new key has the identity and the tenant of the old key. You can repeat both commands with the same directory.
set -euo pipefail
shopt -s nullglob

LIFETIME_DAYS=825
# A younger key still outlasts a missed appointment.
AGE_DAYS_MIN=30

fail() {
  echo "replace-access-keys: $*" >&2
  exit 1
}

# Prints one line for each access key that is old enough: ID|identity|tenant|the reason to leave it alone.
list_old_keys() {
  jq --raw-output --argjson now "$(date +%s)" --argjson age_min "$AGE_DAYS_MIN" '
    def day: .[:19] + "Z" | fromdate / 86400;
    ($now / 86400) as $today
    | .credentials[]
    | select(.subject == null and $today - (.create_time | day) >= $age_min)
    | [.id, .identity, .tenant,
       if .denied then "is denied"
       elif .expire_time == null then "never expires"
       elif (.expire_time | day) < $today then "has expired"
       elif (.expire_time | day) - (.create_time | day) < 364 then "was created for less than a year"
       else "" end]
    | join("|")' <<< "$credentials"
}

create_keys() {
  local keys id identity tenant reason file unfinished=0
  keys=$(list_old_keys)
  install -d -m 700 "$directory"

  while IFS='|' read -r -u 3 id identity tenant reason; do
    file=$directory/${identity##*/}.$id.token
    if [ -n "$reason" ]; then
      echo "The access key $id of $identity is not replaced, because it $reason."
    elif [ -n "$id" ] && [ ! -e "$file" ]; then
      claviger credential create "$identity" ${tenant:+--tenant "$tenant"} --expires "$LIFETIME_DAYS" -o "$file" || unfinished=$((unfinished + 1))
    fi
  done 3<<< "$keys"

  [ "$unfinished" = 0 ] || fail "$unfinished of the new keys are missing; let custodians approve the requests above, and run this command again"
  echo "Give each program a copy of its file from $directory, if there is one. delete-old needs the files here."
}

# Whether the credential $1 exists, and meets the jq condition $2.
has_credential() {
  jq --exit-status --arg id "$1" "any(.credentials[]; .id == \$id and $2)" <<< "$credentials" > /dev/null
}

delete_old_keys() {
  local file old new unused=()
  [ -d "$directory" ] || fail "$directory does not exist; name the directory that \`create\` has written"
  compgen -G "$directory/*.CLAV*.token" > /dev/null ||
    echo "No old key is deleted, because $directory has no new keys. If you moved them, use \`claviger credential delete\`." >&2

  for file in "$directory"/*.CLAV*.token; do
    old=${file%.token}
    old=${old##*.}
    new=$(cut -s -d _ -f 2 "$file")

    if has_credential "$new" '.last_use != null and (.denied | not)'; then
      if has_credential "$old" true; then claviger credential delete "$old"; fi
      rm "$file"
    else
      unused+=("$file")
    fi
  done

  [ ${#unused[@]} = 0 ] || fail "no program uses ${unused[*]} yet, so those old keys stay; deploy the new keys, and run this command again"
}

[[ $# = 2 && $1 =~ ^(create|delete-old)$ ]] || fail "usage: $0 create|delete-old DIRECTORY"
directory=$2
unset CLAVIGER_TENANT
credentials=$(claviger credential list --output json)

case $1 in
  create) create_keys ;;
  delete-old) delete_old_keys ;;
esac
