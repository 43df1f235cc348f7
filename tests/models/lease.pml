/* A VM never runs on its old host once the pool lets it start elsewhere.
 *
 * One host with one VM process, and any number of successive leaders. Time advances in ticks, and timers count down.
 * Messages and the host's view of the log may be late, which covers relays. The WITHOUT_ macros each remove a rule. */

#define TTL 2   /* the lease, including the time to stop the vCPUs */
#define LOST 3  /* the silence after which a host is down */
#define SELF 4  /* an unfenced process's own extension, which is longer than both with fast timing */
#define LOG 5   /* the number of changes to the host's fencing */
#define DOWN(timer) timer = (timer > 0 -> timer - 1 : 0)
#define MAX(a, b) (a > b -> a : b)

mtype = { fenced, off, ending };

/* The pool. `since` of an `ending` entry is its revision. */
mtype record[LOG + 1] = fenced;
byte revision;
bool is_lost, is_elsewhere;

/* The leader's timer, the longest lease that a deposed leader may grant, and a grant in flight. */
byte silence = LOST, deposed, grant;

/* The daemon, its last `ExtendLease`, and its last `FencingRestored`. */
byte seen, lease, order, order_lease, restored;

/* The VM process, which runs while its deadline is ahead. */
byte deadline = TTL, known;
bool is_dead;
#define IS_OFF (record[known] == off)

inline append(state) { revision++; record[revision] = state }

active proctype pool() {
    do
    :: d_step {
        DOWN(silence); DOWN(deposed); DOWN(grant); DOWN(lease); DOWN(order_lease);
        if :: IS_OFF && deadline > 0 -> deadline = SELF :: else -> DOWN(deadline) fi
    }

    :: d_step { !is_lost -> silence = LOST; grant = TTL }
    :: d_step { deposed > 0 -> grant = deposed }
    :: lease = MAX(lease, grant)
    /* The leader regains its quorum, or steps down while it still grants what is left of its quorum proof. */
    :: silence = LOST
    :: d_step {
        !is_lost -> deposed = TTL;
#ifndef WITHOUT_NEW_LEADER_WAITS
        silence = LOST
#endif
    }
    :: d_step { silence == 0 -> is_lost = true }
    :: d_step { is_lost && !is_elsewhere -> is_lost = false; silence = LOST }

    /* `ha disarm` and `ha arm`, or a second host that leaves and joins. */
    :: d_step { !is_lost && revision < LOG && record[revision] != off -> append(off) }
    :: d_step { !is_lost && revision < LOG && record[revision] == off -> append(ending) }
    :: d_step { seen < revision -> seen++ }
    /* A restarted daemon replays its log. */
    :: d_step { seen = 0; lease = 0 }
    :: d_step { lease > 0 -> order = seen; order_lease = lease }
    :: d_step {
        !is_dead;
#ifdef WITHOUT_ORDERED_REQUESTS
        known = order;
#else
        known = MAX(known, order);
#endif
        deadline = MAX(deadline, order_lease)
    }
    :: d_step {
#ifdef WITHOUT_DEADLINE_CHECK
        record[seen] == ending && known >= seen && !IS_OFF;
#else
        record[seen] == ending && known >= seen && !IS_OFF && deadline <= lease;
#endif
        restored = seen
    }
    :: d_step {
#ifdef WITHOUT_NAMED_ENTRY
        revision < LOG && record[revision] == ending && restored > 0;
#else
        revision < LOG && record[revision] == ending && restored == revision;
#endif
        append(fenced)
    }

    /* Recovery, and a stop as in `restore --replace`. */
    :: d_step {
#ifdef WITHOUT_RECORD
        is_lost;
#else
        is_lost && record[revision] == fenced;
#endif
        is_elsewhere = true
    }
    /* `host confirm-dead`, `host forget` and `poold recover` rely on the operator's word that the host is off. */
    :: d_step { is_lost -> is_dead = true; deadline = 0; is_elsewhere = true }

    :: assert(!is_elsewhere || deadline == 0)
    od
}
