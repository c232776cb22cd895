/*
 * The move of one subgroup between two groups (packages group, router and rebalance).
 *
 * A job reads the phase of the move from the registry and takes the steps of that phase. The group's
 * leader can change, so two jobs run at once here, and each can be delayed or die between any two
 * steps. Meanwhile clients write, a group can lose what it has not synced, and the planner can cancel
 * or revert the move. Once the faults are over, one more job must be able to end the move.
 *
 * Mutants: ACTIVATE_BEFORE_REGISTRY, UNSYNCED_SEAL, NO_LAST_ROUND, SEAL_AFTER_UNSEAL,
 * BEGIN_AFTER_DISCARD.
 */
mtype = { Absent, Incoming, Received, Owned, Sealed };
mtype = { Copying, Sealing, Activating, Done, Canceled, Reverting, Reverted, Forgotten };

#define FROM 0
#define TO 1
#define DISCARDED 255 /* an attempt that is later than all others */

typedef Shard {
	mtype state;
	byte writes;  /* how many of the synced writes the copy has */
	byte attempt; /* destination: the latest Begin */
	bool unsealed /* source: this move has been reverted */
};

Shard live[2], durable[2];
bool crashed[2];

mtype phase = Copying; /* in the registry, like owner */
byte owner = FROM;

byte written, attempts;
bool quiet; /* the faults are over */

inline copy(to, from) {
	to.state = from.state; to.writes = from.writes; to.attempt = from.attempt; to.unsealed = from.unsealed
}

inline sync(g) { copy(durable[g], live[g]) }

/* step runs one operation of a job. If its condition does not hold, the job fails. */
#define step(condition, effect) \
	atomic { if :: (condition) -> effect :: !(condition) || !quiet -> goto failed fi }

/* A job learns from the sync whether a crash has undone its last step (Router.stepDurably). */
#define stepDurably(g, condition, effect) \
	step(condition, effect; before = crashed[g]); step(before == crashed[g], sync(g))

#define complete (live[TO].state == Received || live[TO].state == Owned)
#define importing (live[TO].state == Incoming && live[TO].attempt == attempt)
#define readable (live[FROM].state == Owned || live[FROM].state == Sealed)

#ifdef BEGIN_AFTER_DISCARD
#define mayBegin (live[TO].state == Absent || live[TO].attempt < attempt)
#else
#define mayBegin (live[TO].attempt < attempt)
#endif

#ifdef SEAL_AFTER_UNSEAL
#define maySeal readable
#else
#define maySeal (readable && !live[FROM].unsealed)
#endif

inline begin() {
	if
	:: complete -> skipCopy = true
	:: else -> live[TO].state = Incoming; live[TO].attempt = attempt; live[TO].writes = 0
	fi
}

/* A round reads only what the source has synced. */
inline copyRound() {
	step(readable, sync(FROM); rows = live[FROM].writes);
	step(importing, live[TO].writes = rows)
}

inline discard(g) {
	if
	:: live[g].state != Owned -> live[g].state = Absent; live[g].attempt = DISCARDED; live[g].writes = 0
	:: else
	fi
}

proctype job() {
	byte attempt, rows;
	bool before, skipCopy;
	if
	:: atomic { phase == Copying || phase == Sealing -> attempts++; attempt = attempts }
		step(complete || mayBegin, begin());
		if
		:: skipCopy
		:: else ->
			copyRound();
			step(phase == Copying || phase == Sealing, phase = Sealing);
#ifdef UNSYNCED_SEAL
			step(maySeal, live[FROM].state = Sealed);
#else
			stepDurably(FROM, maySeal, live[FROM].state = Sealed);
#endif
#ifndef NO_LAST_ROUND
			copyRound();
#endif
			step(live[FROM].state == Sealed, skip)
		fi;
		stepDurably(TO, importing || complete, live[TO].state = (complete -> live[TO].state : Received));
#ifdef ACTIVATE_BEFORE_REGISTRY
		step(complete, live[TO].state = Owned);
#endif
		step(phase == Sealing, phase = Activating; owner = TO)
	:: phase == Activating ->
		stepDurably(TO, complete, live[TO].state = Owned);
		step(phase == Activating, phase = Done)
	:: phase == Reverting ->
		stepDurably(FROM, readable, live[FROM].state = Owned; live[FROM].unsealed = true);
		step(phase == Reverting, phase = Reverted)
	:: phase == Done ->
		stepDurably(FROM, true, discard(FROM));
		step(true, phase = Forgotten)
	:: phase == Canceled || phase == Reverted ->
		stepDurably(TO, true, discard(TO));
		step(true, phase = Forgotten)
	:: phase == Forgotten
	fi;
failed:
	skip
}

/* A group that serves the subgroup has every synced write, and the other does not serve it. */
inline write(g) {
	assert(live[g].writes == written && live[1 - g].state != Owned);
	written++;
	live[g].writes = written;
	sync(g)
}

inline crash(g) { crashed[g] = true; copy(live[g], durable[g]) }

proctype environment() {
	do
	:: d_step { written < 2 && live[FROM].state == Owned -> write(FROM) }
	:: d_step { written < 2 && live[TO].state == Owned -> write(TO) }
	:: d_step { !crashed[FROM] -> crash(FROM) }
	:: d_step { !crashed[TO] -> crash(TO) }
	:: d_step { phase == Copying -> phase = Canceled }
	:: d_step { phase == Sealing -> phase = Reverting }
	:: break
	od
}

/* leader runs jobs one after the other. */
proctype leader(byte jobs) {
	do
	:: jobs > 0 -> jobs--; run job(); _nr_pr == _pid + 1
	:: break
	od
}

init {
	byte rounds;
	atomic { live[FROM].state = Owned; live[TO].state = Absent; sync(FROM); sync(TO) }
	atomic { run environment(); run job(); run leader(3) }
	_nr_pr == 1;
	quiet = true;
	for (rounds : 1 .. 3) {
		run job();
		_nr_pr == 1
	}
	assert(phase == Forgotten && live[1 - owner].state == Absent);
	assert(live[owner].state == Owned && live[owner].writes == written);
#ifdef REACH
	assert(owner == FROM || written < 2)
#endif
}
