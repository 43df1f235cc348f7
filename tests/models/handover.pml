/* The return of a migrated VM from a target that is still alive (poold/host/src/replica/handover.rs). */

#define REPLICAS 3
#define ALL ((1 << REPLICAS) - 1)

byte in_sync = ALL;
byte admitted, refused;
bool reclaimed, target_runs;

active [REPLICAS] proctype replica() {
    byte me = 1 << _pid;
    bool reported;
end:
    do
    /* A replica may not know of the reclaim yet. */
#ifdef WITHOUT_REFUSAL
    :: admitted = admitted | me
#else
    :: atomic { !(refused & me) || in_sync != ALL -> admitted = admitted | me }
#endif
#ifdef WITHOUT_EVIDENCE
    :: atomic { refused = refused | me; reported = true }
#else
    :: atomic { !(admitted & me) -> refused = refused | me; reported = true }
#endif
    /* The pool applies the report, and the target's eviction of this replica. */
#ifdef WITHOUT_UNCHANGED_SET
    :: atomic { reported -> reclaimed = true }
#else
    :: atomic { reported && in_sync == ALL -> reclaimed = true }
#endif
    :: atomic { !reclaimed && in_sync != me -> in_sync = in_sync & ~me }
    od
}

active proctype target() {
end:
    do
    :: atomic { (admitted & in_sync) == in_sync -> target_runs = true }
    :: assert(!(target_runs && reclaimed))
    od
}
