/* A host is never declared down during its lease, however the recovery time changes.
 *
 * Time advances in ticks. A lease includes the time to stop the vCPUs. The WITHOUT_ macros each remove a rule. */

#define LONGEST 4
#define CHANGES 4
#define DOWN(timer) timer = (timer > 0 -> timer - 1 : 0)
#define UP(age) age = (age < LONGEST -> age + 1 : age)
#define MAX(a, b) (a > b -> a : b)

/* The pool's settings, the number of their last change, and a `ShortenRecoveryTime` in flight. */
byte ttl = 2, limit = 2, change, proposed;
/* How long the leader has not heard the host, and has known the last change. */
byte silence, waited;
/* What is left of the host's lease, and of a deposed leader's quorum proof. */
byte lease, deposed;

inline set(time) { change++; ttl = time; limit = MAX(limit, time); waited = 0 }

active proctype pool() {
    do
    :: d_step { DOWN(lease); DOWN(deposed); UP(silence); UP(waited) }
    :: d_step { silence = 0; lease = MAX(lease, ttl) }
    :: d_step { deposed = MAX(deposed, ttl); silence = 0; waited = 0 }
    :: lease = MAX(lease, deposed)
    :: d_step { change < CHANGES -> set(1) }
    :: d_step { change < CHANGES -> set(2) }
    :: d_step { change < CHANGES -> set(LONGEST) }
    :: d_step {
#ifndef WITHOUT_WAIT
        waited >= limit;
#endif
        proposed = change
    }
    :: d_step {
#ifndef WITHOUT_NAMED_ENTRY
        proposed == change;
#endif
        limit = ttl
    }
    :: assert(silence < limit || lease == 0)
    od
}
