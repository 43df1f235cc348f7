/* Two routers of a network never pass frames at once, and a router never keeps its host unfenced for ever
 * (poold/state/src/lease/router_gate.rs).
 *
 * The old host is modelled, and the other one may open its gate as soon as the router is placed there. The host's view of
 * the log may be late, and its daemon may restart or hang between any two steps. `lease.pml` covers the leader's side of the
 * lease. The WITHOUT_ macros each remove a rule. */

#define TTL 2
#define LOST 3
#define LOG 4
#define ALWAYS 9 /* a gate or claim that no time closes */
#define DOWN(timer) timer = (timer > 0 && timer != ALWAYS -> timer - 1 : timer)

mtype = { fenced, off, ending, here, moving, elsewhere, unconfirmed, confirming, confirmed };

/* The pool, by revision. */
mtype record[LOG + 1] = fenced;
mtype placement[LOG + 1] = here;
byte revision;
bool is_lost;

/* The leader's timer, and the host's lease. */
byte silence = LOST, lease;

/* The daemon: its revision, its claim, the revision at which the gate followed the lease, and its reports. */
byte seen, claim, claimed, followed, restored;
mtype phase = unconfirmed;
bool is_gate_known, has_released;

/* The kernel. A router whose bridge is missing has no ports and no gate. */
bool has_ports;
byte gate;

inline append(next_record, next_placement) {
    record[revision + 1] = next_record;
    placement[revision + 1] = next_placement;
    revision++
}

inline set_gate(value) {
    if :: has_ports -> gate = value; is_gate_known = true :: else fi
}

#define WANTED (record[seen] == off -> ALWAYS : lease)
#ifdef WITHOUT_PORTLESS_ROUTERS
#define FOLLOWS (is_gate_known && gate != ALWAYS)
#else
#define FOLLOWS (is_gate_known && gate != ALWAYS || !has_ports)
#endif
#ifdef WITHOUT_UNBROKEN_LEASE
#define IS_CONFIRMED (phase == confirmed)
#else
#define IS_CONFIRMED (phase == confirmed && claim > 0)
#endif

active proctype pool() {
    if :: has_ports = true :: skip fi;
    do
    :: d_step { DOWN(silence); DOWN(lease); DOWN(claim); DOWN(gate) }
    :: d_step { !is_lost -> silence = LOST; lease = TTL }
    :: d_step { silence == 0 -> is_lost = true }
    :: d_step { is_lost -> is_lost = false; silence = LOST }

    :: d_step { !is_lost && revision < LOG && record[revision] != off -> append(off, placement[revision]) }
    :: d_step { !is_lost && revision < LOG && record[revision] == off -> append(ending, placement[revision]) }
    :: d_step { revision < LOG && record[revision] == ending && restored == revision -> append(fenced, placement[revision]) }
    :: d_step { revision < LOG && placement[revision] == here -> append(record[revision], moving) }
    :: d_step { revision < LOG && has_released && placement[revision] == moving -> append(record[revision], elsewhere) }
    :: d_step {
#ifdef WITHOUT_RECORD
        revision < LOG && is_lost;
#else
        revision < LOG && is_lost && record[revision] == fenced;
#endif
        append(record[revision], elsewhere)
    }

    :: d_step { seen < revision -> seen++ }
    /* A restarted daemon replays its log, and finds the gate as it was. */
    :: d_step { seen = 0; lease = 0; followed = 0; phase = unconfirmed; is_gate_known = false }
    :: d_step {
        placement[seen] == here && IS_CONFIRMED;
        claim = WANTED;
        set_gate(claim);
        /* The gate is now as the record asks, so the host must be able to say so. */
        assert(record[seen] != ending || FOLLOWS)
    }
    :: d_step { placement[seen] == here && !IS_CONFIRMED -> phase = confirming; claim = WANTED; claimed = seen }
    :: d_step {
#ifdef WITHOUT_READ
        phase == confirming && claim > 0;
#else
#ifdef WITHOUT_SAME_RECORD
        phase == confirming && claim > 0 && placement[revision] == here;
#else
        phase == confirming && claim > 0 && placement[revision] == here && record[revision] == record[claimed];
#endif
#endif
        phase = confirmed;
        /* A linearizable read waits until the host has applied the log. */
        seen = revision;
        set_gate(claim)
    }
    :: d_step {
        placement[seen] == moving;
        phase = unconfirmed;
#ifndef WITHOUT_CLOSING
        set_gate(0);
#endif
        has_released = true
    }
    :: d_step { FOLLOWS && phase != confirming -> followed = seen }
    :: d_step { record[seen] == ending && followed == seen -> restored = seen }

    :: assert(placement[revision] != elsewhere || gate == 0)
    od
}
