/* A booting guest finds every flushed write, and a running guest every acknowledged one.
 *
 * Three replicas, any of which may lose power, go down or be evicted at any time. Each write is one bit, so that a write
 * of an earlier boot is never mistaken for a later one. The WITHOUT_ macros each remove a rule. */

#define ALL_WRITES 7
#define EACH(rule) (rule(0) && rule(1) && rule(2))
#define ANY(rule) (rule(0) || rule(1) || rule(2))
#define HAS(set, writes) (((set) & (writes)) == (writes))

byte written[3], durable[3];
bool in_sync[3] = true, is_up[3] = true;
/* Whether the replica has lost power since it joined, and whether it is left out of an epoch that has not started. */
bool has_rebooted[3], left_out[3];

/* The owner's view of the volume, and what its guest was told. */
byte issued, acknowledged, flushed, used;
bool is_active = true;
byte i = 3;

#define MEMBERS (in_sync[0] + in_sync[1] + in_sync[2])
#define SERVES(r) (in_sync[r] && is_up[r] && !has_rebooted[r])
#define FLUSHED(r) (in_sync[r] && is_up[r] && has_rebooted[r])
#define WROTE(r) (!in_sync[r] || (SERVES(r) && written[r] == issued))
#define SYNCED(r) (!in_sync[r] || (SERVES(r) && HAS(durable[r], acknowledged)))

/* `give_up_unflushed_writes` and `settle_in_sync_set` */
inline place() {
    is_active = false;
    for (i : 0 .. 2) { in_sync[i] = in_sync[i] || left_out[i]; left_out[i] = false }
    if
    :: !ANY(SERVES) && ANY(FLUSHED) ->
        for (i : 0 .. 2) {
            has_rebooted[i] = false;
#ifdef WITHOUT_MEMBERS_ONLY
            in_sync[i] = true
#endif
        }
    :: else
    fi;
    if
    :: ANY(SERVES) -> for (i : 0 .. 2) { left_out[i] = in_sync[i] && !is_up[i]; in_sync[i] = in_sync[i] && is_up[i] }
    :: else
    fi
}

active [3] proctype replica() {
    do
    :: is_up[_pid] = !is_up[_pid]
    :: d_step { written[_pid] = durable[_pid]; has_rebooted[_pid] = true }
    :: d_step { is_active && SERVES(_pid) -> written[_pid] = issued }
    :: durable[_pid] = written[_pid]
    :: d_step { is_active && MEMBERS > 1 -> in_sync[_pid] = false }
    :: d_step {
        is_active && !in_sync[_pid] && is_up[_pid] && ANY(SERVES);
#ifdef WITHOUT_DIVERGENT_TAIL_CUT
        written[_pid] = written[_pid] | issued;
#else
        written[_pid] = issued;
#endif
        durable[_pid] = written[_pid]; in_sync[_pid] = true; has_rebooted[_pid] = false
    }
    /* The activation starts from this replica. Members that differ are resynced like evicted ones. */
    :: d_step {
        !is_active && SERVES(_pid);
        issued = written[_pid]; is_active = true;
        for (i : 0 .. 2) { left_out[i] = false; in_sync[i] = SERVES(i) && written[i] == issued }
        skip
    }
    :: assert(!is_active || !SERVES(_pid) || (HAS(written[_pid], acknowledged) && HAS(issued, written[_pid])))
    od
}

active proctype guest() {
    do
    :: d_step { is_active && used < ALL_WRITES -> issued = issued | (used + 1); used = 2 * used + 1 }
    :: d_step { is_active && MEMBERS >= 2 && EACH(WROTE) -> acknowledged = issued }
    :: d_step { is_active && MEMBERS >= 2 && EACH(SYNCED) -> flushed = acknowledged }
    :: d_step {
        place();
#ifndef WITHOUT_COLD_BOOTS_ONLY
        acknowledged = flushed;
#endif
        issued = 0
    }
    od
}
