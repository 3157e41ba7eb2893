#!/usr/bin/env bash
# Restores deleted keys in a running member, before and after a compaction. It starts a member of
# its own, and leaves no files behind.
set -euo pipefail

# shellcheck source=scratch-member.sh
source "$(dirname "${BASH_SOURCE[0]}")/scratch-member.sh"
cd "$dir"
# `undo` saves the values that it replaces here.
export XDG_STATE_HOME=$dir

# put KEY VALUE: prints the revision of the write.
put() { metastorectl put "$@" --write-out=fields | sed -n 's/^"Revision" : //p'; }

echo "== archive the changes in a directory"
metastore-history archive --to=history --interval=1s &
until metastore-history export --from=history before.db 2>/dev/null; do sleep 1; done

echo "== before a compaction, undo needs no archive"
put example/colour blue >/dev/null
before=$(put example/size 42)
metastorectl del --prefix example/
metastore-history undo prefix=example/ --yes

echo "== after a compaction, undo reads the archive"
metastorectl del --prefix example/
newest=$(put example/other 1)
until metastore-history status --from=history | grep "until .*(revision $newest)"; do sleep 1; done
metastorectl compaction "$newest"
metastore-history log prefix=example/ --from=history
metastore-history undo prefix=example/ --from=history --yes
metastorectl get --prefix example/

echo "== export any point in time as a snapshot file"
metastore-history export --from=history --at="$before" before.db
