/* A post-copy guest loses no memory while both its processes live, and its migration is done only with all pages
 * (poold/state/src/apply/migration/post_copy.rs).
 *
 * The guest runs on the target. Either daemon may stop and be declared down while its process goes on. The WITHOUT_ macros
 * each remove a rule. */

mtype = { running, done, failed };

/* The pool. */
mtype migration = running;
bool is_source_lost, is_target_lost, has_source_ended;

/* The machines. The target's process is alive until it dies or is fenced. */
bool source_daemon = true, source_process = true, target_daemon = true, target_process = true;
bool has_all_pages, is_source_destroyed;

#define HAS_SOURCE (!is_source_lost && !has_source_ended)

active proctype pool() {
    do
    :: d_step { source_process && target_process -> has_all_pages = true }
    :: source_daemon = !source_daemon
    :: target_daemon = !target_daemon
    :: source_process = false
    :: target_process = false
    :: d_step { source_daemon -> is_source_lost = false }
    :: d_step { target_daemon -> is_target_lost = false }

    :: d_step {
        !source_daemon || !target_daemon;
        is_source_lost = is_source_lost || !source_daemon;
        is_target_lost = is_target_lost || !target_daemon;
#ifdef WITHOUT_OUTLASTING
        migration = (migration == running -> done : migration)
#endif
    }
    :: d_step { migration == running && source_daemon && source_process && has_all_pages -> migration = done }
    :: d_step {
        migration == running && source_daemon && !source_process;
#ifdef WITHOUT_SOURCE_ENDED
        migration = done
#else
        has_source_ended = true
#endif
    }
    :: d_step { migration == running && target_daemon && target_process && !HAS_SOURCE && has_all_pages -> migration = done }
    /* The target is starved only while its source's process does not serve it. */
    :: d_step {
#ifdef WITHOUT_STARVATION
        migration == running && target_daemon && !HAS_SOURCE && !has_all_pages;
#else
        migration == running && target_daemon && !HAS_SOURCE && !has_all_pages && !source_process;
#endif
        migration = failed
    }
    /* The target's process has ended, as its daemon reports or the end of its leases shows. */
    :: d_step {
#ifdef WITHOUT_FENCING
        migration == running && (is_target_lost || target_daemon && !target_process);
#else
        migration == running && (is_target_lost || target_daemon) && !target_process;
#endif
        migration = failed
    }
    :: d_step { migration != running && source_daemon && source_process -> source_process = false; is_source_destroyed = true }

    :: assert(has_all_pages || migration != done && !(is_source_destroyed && target_process))
    od
}
