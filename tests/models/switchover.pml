/*
 * The switchover of an armed migration, by handover or by commit (docs/internals/migration.md).
 *
 * A process may die at any step. A message or a report may take forever, which also stands for a hung, restarted or
 * partitioned daemon. in_sync.pml covers the replicas, whose rules a handover does not change.
 */

mtype = { copying, proposed, released, ready, running, aborted, dead };
mtype = { armed, aborting, committed, handed_over };
mtype = { undecided, continued, reopened };

mtype source = copying, target = copying, pool = armed;
mtype source_disks = undecided, target_disks = undecided, pool_disks = undecided;
bool source_paused, link_up = true, sent_release, sent_disks, got_release;

/* Reports that the pool may apply at any later time. */
bool says_commit, says_continued, says_reopened, says_not_released, says_target_ended;

/* The source's volume owner, its unacknowledged writes, and its open proposal to add a replica. */
bool source_owns = true, in_flight, proposal;
bool target_owns, target_has_run, restarted, skips_epoch;

#define IS_ARMED (pool == armed || pool == aborting)
#define SOURCE_RUNS ((source == copying && !source_paused) || source == aborted)

active proctype source_process() {
end:
    do
    :: atomic { SOURCE_RUNS -> in_flight = true }
    :: atomic { source_owns -> in_flight = false }
    :: atomic { source_owns -> proposal = !proposal }
    :: atomic { source == copying -> source_paused = true }
    :: atomic { source == copying -> source = aborted; says_not_released = true }
    /* `Ready` may be outdated when it arrives. */
    :: atomic { source == copying && source_paused && target != copying -> source = released; sent_release = true }
    :: atomic { source == copying && source_paused && target != copying && !in_flight -> source = proposed; says_commit = true }
    :: atomic { source == proposed && pool == aborted -> source = aborted }
#ifdef WITHOUT_FINAL_RELEASE
    :: atomic { source == released && pool == aborted -> source = aborted }
#endif
    :: atomic {
        source == released && source_disks == undecided &&
#ifndef WITHOUT_DRAIN
        !in_flight &&
#endif
#ifndef WITHOUT_SETTLED_SET
        !proposal &&
#endif
        true ->
#ifndef WITHOUT_CLOSED_OWNER
        source_owns = false;
#endif
        source_disks = continued; sent_disks = true; says_continued = true
    }
    :: atomic { source == released && source_disks == undecided -> source_disks = reopened; sent_disks = true; says_reopened = true }
    :: atomic {
        source != dead ->
#ifdef WITHOUT_SILENT_DEAD_SOURCE
        /* The daemon's last status of the process may be outdated. */
        says_reopened = says_reopened || sent_release;
#endif
        source = dead; source_owns = false
    }
    od
}

active proctype target_process() {
end:
    do
    :: link_up = false
    :: atomic { target == copying && source_paused && link_up -> target = ready }
    :: atomic { target == copying || (target == ready && !link_up && pool == aborting) -> target = aborted; says_not_released = true }
#ifdef WITHOUT_FINAL_REFUSAL
    :: atomic { target == aborted && sent_release && link_up -> target = ready }
#endif
    :: atomic { target == ready && sent_release && link_up -> target = running; target_has_run = true; got_release = true }
    :: atomic { target == ready && (pool == committed || pool == handed_over) -> target = running; target_has_run = true }
    :: atomic {
        target == running && got_release && target_disks == undecided && (sent_disks || !link_up) ->
        target_disks = (link_up -> source_disks : reopened);
        says_continued = says_continued || target_disks == continued;
        says_reopened = says_reopened || target_disks == reopened
    }
    /* Only an owner at the source's epoch is modelled: a higher epoch fences the source. */
    :: atomic { target == running && (target_disks == continued || pool_disks == continued) -> target_owns = true }
    /* This includes the end of its lease. */
    :: atomic { target != dead -> target = dead; target_owns = false; says_target_ended = true }
    od
}

active proctype pool_state() {
end:
    do
#ifdef WITHOUT_PROOF_OF_ABORT
    :: atomic { pool == armed -> pool = aborted }
#else
    :: atomic { pool == armed -> pool = aborting }
#endif
    :: atomic { IS_ARMED && says_commit -> pool = (pool == armed -> committed : aborted) }
    :: atomic { IS_ARMED && says_continued -> pool = handed_over; pool_disks = continued }
    :: atomic { IS_ARMED && says_reopened -> pool = handed_over; pool_disks = reopened }
    :: atomic { IS_ARMED && says_not_released -> pool = aborted }
    :: atomic {
        IS_ARMED && says_target_ended ->
#ifndef WITHOUT_SKIPPED_EPOCH
        skips_epoch = true;
#endif
        pool = aborted
    }
    /* A cold start follows the end of the instance on the VM's recorded host. */
    :: atomic { pool == aborted && (source == dead || source == released) -> restarted = true; assert(skips_epoch || !target_has_run) }
    :: atomic { (pool == committed || pool == handed_over) && target == dead -> restarted = true }
#ifdef WITHOUT_PINNED_PLACEMENT
    :: atomic { IS_ARMED && source == dead -> restarted = true }
#endif
    od
}

active proctype properties() {
end:
    do
    :: assert(SOURCE_RUNS + (target == running) + restarted <= 1)
    /* The guest never returns to an earlier state. */
    :: assert(!(SOURCE_RUNS && target_has_run))
    :: assert(!(pool == aborted && target == running))
    /* To the replicas, the two owners of the epoch are one owner that has reconnected. */
    :: assert(!(target_owns && (source_owns || in_flight || proposal)))
    :: assert(!(target_owns && pool_disks == reopened))
    od
}
