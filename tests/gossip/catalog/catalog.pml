/* A Spin model of docs/internals/catalog.md: five nodes choose one version while the members change twice.
 *
 * All votes of one ballot are a single step, in which the voters also learn of the proposer's members. The generated
 * test in test_agreement.py covers single messages. A removed node keeps running with the members that it knew.
 *
 * Define FIRST and SECOND as what happens to nodes 0 and 1, in any order. EPOCHS limits the proposals,
 * and FETCHES how often a node takes a proposal outside a ballot, even one below its promise.
 * Define WITHOUT as one of the guards to remove it.
 */

#define JOIN 1
#define REMOVAL 2
#define RESET 3

#define COUNTING_JOINS 1
#define COUNTING_REMOVALS 2
#define COUNTING_RESETS 3
#define SAME_MEMBERS 4
#define INHERITING_PROMISES 5
#define KEEPING_PROMISES 6
#define HAS(guard) (WITHOUT != guard)

#define NODES 5
#define BIT(i) (1 << (i))
#define IN(set, i) ((set) >> (i) & 1)
#define SIZE(set) (IN(set, 0) + IN(set, 1) + IN(set, 2) + IN(set, 3) + IN(set, 4))
#define ALL(p) (p(0) && p(1) && p(2) && p(3) && p(4))
#define THOSE(kind) ((FIRST == kind) | (SECOND == kind) << 1)

byte happened = THOSE(JOIN) | THOSE(REMOVAL);  /* The events that a node can learn of. */
byte known[NODES], changes[NODES];             /* Those that it knows of, and its count since it last caught up. */
byte promised[NODES], accepted[NODES];         /* Epochs */
byte value[EPOCHS + 1];                        /* What was proposed in each epoch, */
byte events_of[EPOCHS + 1];                    /* and which events its proposer knew of. */
byte chosen, fetches_left = FETCHES;

byte me, events, voters, epoch;  /* The parameters of a step. */
hidden byte i;

#define MEMBERS (31 & ~(THOSE(JOIN) & ~events) & ~(THOSE(REMOVAL) & events))
#define WEIGHT(new) (SIZE(new & THOSE(JOIN)) * HAS(COUNTING_JOINS) + SIZE(new & THOSE(REMOVAL)) * HAS(COUNTING_REMOVALS) \
    + 2 * SIZE(new & THOSE(RESET)) * HAS(COUNTING_RESETS))
#define CHANGES(i) (changes[i] + WEIGHT(events & ~known[i]))
#define IS_MAJORITY (2 * SIZE(voters) > SIZE(MEMBERS))
#define MAY_VOTE(i) (!IN(voters, i) || IN(MEMBERS, i) && !(known[i] & ~events && HAS(SAME_MEMBERS)))
#define IS_TOO_FEW_FOR(i) (!IN(voters, i) || CHANGES(i) && 2 * SIZE(voters) <= SIZE(MEMBERS) + CHANGES(i))
#define MAY_PROMISE(i) (!IN(voters, i) || promised[i] < epoch)
#define MAY_ACCEPT(i) (!IN(voters, i) || promised[i] <= epoch || !HAS(KEEPING_PROMISES))
#define RAISE(variable, to) variable = (variable < to -> to : variable)

/* The voters learn of the members and make their promise, and the proposer fetches the latest of their proposals. */
inline vote() {
    for (i : 0 .. NODES - 1) {
        if
        :: IN(voters, i) ->
            changes[i] = CHANGES(i);
            known[i] = known[i] | events;
            RAISE(promised[i], epoch);
            RAISE(promised[me], (HAS(INHERITING_PROMISES) -> promised[i] : accepted[i]));
            RAISE(accepted[me], accepted[i])
        :: else
        fi
    }
}

inline run_ballot() {
    if
    :: !epoch && CHANGES(me) && (voters == MEMBERS || !ALL(IS_TOO_FEW_FOR)) ->  /* Catch up. */
        vote();
        changes[me] = 0
    :: epoch && !value[epoch] && !CHANGES(me) && ALL(MAY_PROMISE) ->  /* Prepare, and save a proposal. */
        vote();
        value[epoch] = (accepted[me] -> value[accepted[me]] : epoch);
        events_of[epoch] = events;
        accepted[me] = epoch
    :: epoch && accepted[me] == epoch && events_of[epoch] == events && ALL(MAY_ACCEPT) ->  /* Choose it. */
        vote();
        for (i : 0 .. NODES - 1) { RAISE(accepted[i], epoch * IN(voters, i)) }
        assert(!chosen || chosen == value[epoch]);
        chosen = value[epoch];
        assert(!value[EPOCHS] || value[EPOCHS] == chosen)  /* A further ballot could choose that proposal. */
    :: else
    fi
}

/* Nodes 2 to 4 are interchangeable, so sorting them saves most of the states. */
#define KEY(i) (((known[i] * 8 + changes[i]) * 4 + promised[i]) * 4 + accepted[i])
#define SWAP(array, a) i = array[a]; array[a] = array[a + 1]; array[a + 1] = i
inline sort_pair(a) {
    if
    :: KEY(a) > KEY(a + 1) -> SWAP(known, a); SWAP(changes, a); SWAP(promised, a); SWAP(accepted, a)
    :: else
    fi
}

inline end_step() {
    sort_pair(2); sort_pair(3); sort_pair(2);
    me = 0; events = 0; voters = 0; epoch = 0
}

inline reset(node) {
    happened = happened | BIT(node);
    known[node] = BIT(node); changes[node] = NODES; promised[node] = 0; accepted[node] = 0
}

inline fetch(node) {
    if
    :: accepted[node] < accepted[me] -> fetches_left--; accepted[node] = accepted[me]; RAISE(promised[node], accepted[me])
    :: else
    fi
}

active proctype cluster() {
    d_step {
        known[0] = THOSE(JOIN) & 1; changes[0] = NODES * IN(THOSE(JOIN), 0);
        known[1] = THOSE(JOIN) & 2; changes[1] = NODES * IN(THOSE(JOIN), 1)
    }
    do
    :: atomic {
        select(events : 0 .. 3); select(voters : 3 .. 31);
        if
        :: (IS_MAJORITY || SIZE(voters) == 2) && !(events & ~happened) && ALL(MAY_VOTE) ->
            select(me : 0 .. 4);
            if :: IS_MAJORITY -> select(epoch : 0 .. EPOCHS) :: else fi;
            d_step { if :: IN(voters, me) -> run_ballot() :: else fi; end_step() }
        :: else -> events = 0; voters = 0
        fi
    }
    :: atomic { fetches_left -> select(me : 0 .. 4); select(voters : 0 .. 4); d_step { fetch(voters); end_step() } }
    :: d_step { !IN(happened, 0) -> reset(0) }
    :: d_step { !IN(happened, 1) -> reset(1) }
    od
}
