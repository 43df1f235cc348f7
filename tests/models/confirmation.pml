/* A guest that needs no lease never runs twice, although the operator may take a stopped daemon for a dead host, or start a
 * copy of the data directory on another machine.
 *
 * The host has a leased guest, whose renewals `guest_lease.pml` covers, and a guest without a disk, which no epoch fences.
 * That one either has no HA, or has HA in a pool that may be disarmed. The operator is right that a host is off only if the
 * pool shows no sign of life. The WITHOUT_ macros each remove a rule. */

#define TTL 2
#define LOST 3
#define DOWN(timer) timer = (timer > 0 -> timer - 1 : 0)

/* The pool. */
bool has_ha, is_unfenced, is_lost, has_guest_lease, is_released;
byte silence = LOST, guest_silence;

/* The first machine, with the deadlines of the leased guest and of the diskless one. */
bool has_power = true, has_daemon = true;
byte leased = TTL, diskless = TTL;
#define NEEDS_NO_LEASE (!has_ha || is_unfenced)
#define DISKLESS_RUNS (has_power && (NEEDS_NO_LEASE || diskless > 0))

/* The copy, and whether it or another host has started each guest. */
bool has_copy, is_leased_started, is_diskless_started;

active proctype pool() {
    if :: has_ha = true :: skip fi;
    if :: is_unfenced = true :: skip fi;
    do
    :: d_step { DOWN(silence); DOWN(guest_silence); DOWN(leased); DOWN(diskless) }
    :: d_step { has_daemon && !is_lost -> silence = LOST; leased = TTL; diskless = TTL }
    :: d_step { silence == 0 -> is_lost = true }
    :: has_daemon = false
    :: d_step { has_power = false; has_daemon = false; leased = 0 }

    :: d_step { has_power && !is_lost && !has_guest_lease -> has_guest_lease = true; guest_silence = LOST }
    :: d_step { has_power && has_guest_lease && guest_silence > 0 -> guest_silence = LOST; leased = TTL }
    :: d_step { guest_silence == 0 -> has_guest_lease = false }

    /* `host confirm-dead`, or a forced stop. */
    :: d_step {
        is_lost && (!has_power || has_guest_lease);
#ifdef WITHOUT_REFUSAL
        is_released = true
#else
        is_released = is_released || !(NEEDS_NO_LEASE && has_guest_lease)
#endif
    }
    :: d_step { is_lost && (is_released || !NEEDS_NO_LEASE) -> is_diskless_started = true }

    :: d_step { !has_daemon -> has_copy = true }
    /* Unless the copy has a reason to wait, it reports that all guests have ended with their host. */
    :: d_step {
        has_copy;
        if
#ifndef WITHOUT_VERDICT
        :: !is_lost
#endif
#ifndef WITHOUT_GUEST_LEASES
        :: has_guest_lease
#endif
#ifndef WITHOUT_CONFIRMATION
        :: NEEDS_NO_LEASE && !is_released
#endif
        :: else -> is_leased_started = true; is_diskless_started = true
        fi
    }

    :: assert(!(is_diskless_started && DISKLESS_RUNS) && !(is_leased_started && leased > 0))
    od
}
