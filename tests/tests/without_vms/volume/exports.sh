#!/bin/sh
# pool-export DIRECTORY
dir=$1 day=$1/$(date +%F) failed=0
mkdir -p "$day" && chmod 700 "$dir" || exit 1
rm -f "$day/pool.backup"
poolctl pool backup "$day/pool.backup" || failed=1
volumes=$(poolctl volume list --content data -o name) || exit 1
for volume in $volumes; do
    file=$day/$volume.qcow2
    rm -f "$file"
    poolctl snapshot delete "$volume@nightly" 2>/dev/null # left by a run that was interrupted
    poolctl volume snapshot "$volume" nightly &&
        poolctl volume export "$volume" --snapshot nightly "$file" || failed=1
    poolctl snapshot delete "$volume@nightly" || failed=1
done
# delete old exports only if the new one is complete
[ $failed = 0 ] && ls -d "$dir"/????-??-?? | head -n -7 | xargs -r rm -r
exit $failed
