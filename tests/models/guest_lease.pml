/* A VM that renews its lease through its replicas never runs once the pool lets it start elsewhere.
 *
 * `lease.pml` covers the host's own lease. Proposals and grants may be late or repeated. A revocation only withholds
 * grants, which the leader may always do here. The WITHOUT_ macros each remove a rule. */

#define TTL 2
#define LOST 3
#define RECORDS 3
#define DOWN(timer) timer = (timer > 0 -> timer - 1 : 0)
#define MAX(a, b) (a > b -> a : b)

/* The pool. `record` is the index of the guest lease, or 0. */
byte records, record;
bool is_lost, is_elsewhere;

/* The leader's timer, the record whose end it has proposed, and an `EndGuestLeases` in flight. */
byte timer, expired, end;
/* The longest lease that a deposed leader may grant, a grant in flight, and the process's deadline. */
byte deposed, grant, deadline;

active proctype pool() {
    do
    :: d_step { DOWN(timer); DOWN(deposed); DOWN(grant); DOWN(deadline) }
    :: is_lost = true
    :: d_step { !is_elsewhere -> is_lost = false }
    :: d_step {
#ifdef WITHOUT_HOST_UP
        record == 0 && records < RECORDS;
#else
        record == 0 && records < RECORDS && !is_lost;
#endif
        records++; record = records; timer = LOST
    }
    :: d_step {
#ifdef WITHOUT_FINAL_EXPIRY
        record > 0;
#else
        record > 0 && expired != record;
#endif
        timer = LOST; grant = TTL
    }
    /* A new leader has applied every entry of its predecessor that will ever commit. */
    :: d_step {
        if :: record > 0 && expired != record -> deposed = TTL :: else fi;
        expired = 0; end = 0;
#ifndef WITHOUT_NEW_LEADER_WAITS
        timer = LOST
#endif
    }
    :: deadline = MAX(deadline, grant)
    :: deadline = MAX(deadline, deposed)
    :: d_step { record > 0 && timer == 0 -> expired = record; end = record }
    :: d_step {
#ifdef WITHOUT_NAMED_ENTRY
        end > 0;
#else
        end == record;
#endif
        record = 0
    }
    :: d_step { is_lost && record == 0 -> is_elsewhere = true }
    :: assert(!is_elsewhere || deadline == 0)
    od
}
