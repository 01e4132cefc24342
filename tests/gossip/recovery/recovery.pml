/* A Spin model of docs/guides/recovery.md: one shard of three copies. test_model.py checks it.
 *
 * The voters are a single register, so an election, a promise and a change of the in-sync set are atomic, and a choice
 * sees current reports. The simulator covers their messages. A replaced primary keeps running until it learns of that.
 *
 * Define SYNC as 0 or 1. Define WITHOUT as one of the guards to remove it.
 */

#define COMPARING_EPOCHS 1
#define NEW_EPOCH_AFTER_RESTART 2
#define WAITING_FOR_REQUIRED_COPIES 3
#define DISTRUST_AFTER_RESTART 4
#define SYNCING_ONLY_FROM_LEADERS 5
#define DAMAGED_COPY_AS_LAST_RESORT 6
#define PROMISES 7
#define HAS(guard) (WITHOUT != guard)

#define me _pid
#define ALL(p) (p(0) && p(1) && p(2))
#define BIT(i) (1 << (i))

mtype = { replica, recovering, leader };
mtype role[3] = { leader, replica, replica };
byte follows[3];
bool up[3] = true, damaged[3];
bool intact[3] = true;          /* It has followed a leader, and has not restarted or been given up since. */
byte epoch[3] = 1, offset[3], writes[3];
byte saved_epoch = 1, saved_offset, saved_writes, saved_by = 3;  /* One node takes one snapshot. */
byte followers[3] = { 7, 0, 0 };  /* The in-sync set as each leader knows it. */

byte primary, last_epoch = 1, in_sync = 7;  /* The voters' state. */

byte confirmed;  /* The writes that must survive: acknowledged in sync mode, or confirmed with WAIT in async mode. */
byte confirmed_in[2];  /* The epoch in which each write was committed, in sync mode. */
byte writes_left = 2, faults_left = FAULTS;

#define POSITION(i) (epoch[i] * 8 * HAS(COMPARING_EPOCHS) + offset[i])
#define REPORTS(i) (up[i] && role[i] != leader)
#define IS_INTACT(i) (intact[i] && !damaged[i] && (!SYNC || in_sync & BIT(i)))
#define CAN_LEAD(i) (REPORTS(i) && (!damaged[i] || HAS(DAMAGED_COPY_AS_LAST_RESORT)))
#define REQUIRED(i) (SYNC && in_sync & BIT(i) || up[i])  /* In async mode, the deadline can pass at any time. */

/* rule.choose, as a recovering primary calls it. */
#define NOT_AHEAD(i, c) (!REQUIRED(i) || (REPORTS(i) -> POSITION(i) <= POSITION(c) : !HAS(WAITING_FOR_REQUIRED_COPIES)))
#define CANDIDATE(c) (CAN_LEAD(c) && (IS_INTACT(c) || NOT_AHEAD(0, c) && NOT_AHEAD(1, c) && NOT_AHEAD(2, c)))
#define RANK(i) (POSITION(i) * 4 + 2 * !damaged[i] + (i == primary))
#define BEATEN(i) (!CANDIDATE(i) || RANK(i) <= RANK(me))
#define IS_CHOSEN (up[primary] && role[primary] == recovering && CANDIDATE(me) && ALL(BEATEN))

#define HAS_MY_DATA(i) (epoch[i] == epoch[me] && offset[i] == offset[me])
#define MUST_ACK(i) (SYNC -> followers[me] & BIT(i) : intact[i])
#define HAS_ACKED(i) (!MUST_ACK(i) || up[i] && follows[i] == me && HAS_MY_DATA(i))
/* As in Raft, a leader commits an earlier leader's write together with its own epoch. A disk that loses either has lost it. */
#define IS_COMMITTED(i, w) ((epoch[i] >= confirmed_in[w]) << w)
#define KEPT(i) (!SYNC || in_sync & BIT(i) -> writes[i] & (IS_COMMITTED(i, 0) | IS_COMMITTED(i, 1)) : 0)
#define COMMIT(w) confirmed_in[w] = (SYNC && writes[me] & ~confirmed & BIT(w) -> epoch[me] : confirmed_in[w])
#define REACHABLE(i) (up[i] -> writes[i] : 0)
#define SOURCE follows[me]
#define MAY_CHANGE_SET (role[SOURCE] == leader && (epoch[SOURCE] == last_epoch || !HAS(PROMISES)))

inline lead() {
    assert((writes[me] & confirmed) == confirmed);
    role[me] = leader;
    intact[me] = true;
    in_sync = in_sync | BIT(me);
    followers[me] = in_sync;
    epoch[me] = last_epoch
}

inline promote() {
    primary = me;
    follows[me] = me;
    last_epoch++;
    assert(last_epoch < 24);  /* The copies do not hand the shard back and forth. */
    damaged[me] = false;
    if
    :: SYNC -> role[me] = recovering
    :: else -> intact[0] = false; intact[1] = false; intact[2] = false; lead()
    fi
}

inline crash() {
    faults_left--;
    up[me] = false;
    intact[me] = intact[me] && !HAS(DISTRUST_AFTER_RESTART);
    role[me] = (role[me] == replica -> replica : recovering);
    followers[me] = 0;
    confirmed = confirmed & (KEPT(0) | KEPT(1) | KEPT(2))
}

active [3] proctype node() {
end:
    do
    /* Clients */
    :: d_step { role[me] == leader && writes_left -> writes_left--; offset[me]++; writes[me] = writes[me] | BIT(writes_left) }
    :: d_step { role[me] == leader && (SYNC || me == primary) && writes[me] & ~confirmed && ALL(HAS_ACKED) ->
        COMMIT(0); COMMIT(1);
        confirmed = confirmed | writes[me];
        assert(role[primary] != leader || (writes[primary] & confirmed) == confirmed)
    }

    /* Replication */
    :: d_step { up[me] && SOURCE != primary -> follows[me] = primary; role[me] = replica; followers[me] = 0 }
    :: d_step { up[me] && role[me] == replica && (!HAS_MY_DATA(SOURCE) || damaged[me]) && up[SOURCE] &&
            (role[SOURCE] == leader && epoch[SOURCE] >= epoch[me] || !HAS(SYNCING_ONLY_FROM_LEADERS)) ->
        epoch[me] = epoch[SOURCE]; offset[me] = offset[SOURCE]; writes[me] = writes[SOURCE]; damaged[me] = false
    }
    :: d_step { up[me] && role[me] == replica && !IS_INTACT(me) && !damaged[me] && HAS_MY_DATA(SOURCE) && MAY_CHANGE_SET ->
        intact[me] = true; in_sync = followers[SOURCE] | BIT(me); followers[SOURCE] = in_sync
    }
    :: d_step { SYNC && role[me] == leader && MAY_CHANGE_SET && followers[me] != BIT(me) && faults_left ->
        faults_left--; in_sync = BIT(me); followers[me] = in_sync  /* The replicas seem to have failed. */
    }
    :: d_step { SYNC && !up[me] && role[primary] == leader && in_sync & BIT(me) ->
        in_sync = in_sync & ~BIT(me); followers[primary] = in_sync
    }

    /* An election. Any intact replica may win, and the primary may only seem to have failed. */
    :: d_step { up[me] && role[me] == replica && SOURCE == primary && IS_INTACT(me) && (!up[primary] || faults_left) ->
        faults_left = faults_left - up[primary]; promote()
    }

    /* Recovery */
    :: d_step { IS_CHOSEN && SOURCE == primary || SYNC && up[me] && me == primary && role[me] == recovering && IS_INTACT(me) ->
        confirmed = (SYNC -> confirmed : confirmed & (REACHABLE(0) | REACHABLE(1) | REACHABLE(2)));
        if
        :: me == primary -> last_epoch = last_epoch + HAS(NEW_EPOCH_AFTER_RESTART); lead()
        :: else -> promote()
        fi
    }

    /* Faults */
    :: d_step { up[me] && faults_left && saved_by == 3 ->
        saved_by = me; saved_epoch = epoch[me]; saved_offset = offset[me]; saved_writes = writes[me]
    }
    :: d_step { up[me] && faults_left -> crash() }
    :: d_step { up[me] && faults_left -> epoch[me] = 0; offset[me] = 0; writes[me] = 0; crash() }
    :: d_step { up[me] && faults_left && saved_by == me ->
        epoch[me] = saved_epoch; offset[me] = saved_offset; writes[me] = saved_writes; crash()
    }
    :: d_step { up[me] && faults_left && role[me] == replica && !damaged[me] -> faults_left--; damaged[me] = true }
    :: d_step { !up[me] -> up[me] = true }
    :: d_step { faults_left -> faults_left = 0; saved_by = 3; saved_epoch = 0; saved_offset = 0; saved_writes = 0 }
    od
}

/* Once nothing more can happen, the shard has a leader, and every copy has its data. */
#define HAS_CONVERGED(i) (writes[i] == writes[primary])
active proctype no_deadlock() {
    timeout -> assert(role[primary] == leader && ALL(HAS_CONVERGED))
}
