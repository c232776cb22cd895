/*
 * One view change (package views): Paxos decides the trim, the participants log it, and the next view
 * starts after the longest of their logs.
 *
 * Two leaders run one ballot each, with any quorum as participants. Each step of a participant is the
 * arrival of one message. A message may never arrive, which covers lost links and dead nodes.
 *
 * Mutants: IGNORE_ACCEPTED, IGNORE_PROMISE, MINORITY, TRIM_TO_MOST, SHORTEST_LOG.
 */
#include "order.h"

byte promised[N];       /* highest ballot */
byte following[N];      /* the ballot in which the node takes part, or 0 */
byte acceptedIn[N];     /* ballot of the accepted proposal, or 0 */
byte acceptedTrim[N];
bool restarted;         /* at most one restart, to bound the search */

bool decided;
byte decision;

#ifdef MINORITY
#define QUORUM 1
#else
#define QUORUM 2
#endif

#ifdef IGNORE_PROMISE
#define follows(node) (following[node] > 0)
#else
#define follows(node) (following[node] == ballot)
#endif

/* The following are steps of a leader's ballot, and use its variables. */

inline promise(node) {
	promised[node] = ballot;
	following[node] = ballot;
	waiting = waiting & ~(1 << node);
	if
	:: acceptedIn[node] > highest -> highest = acceptedIn[node]; adopted = acceptedTrim[node]
	:: else
	fi;
	if
	:: survivor[node] && trim == NONE -> trim = received[node]
#ifdef TRIM_TO_MOST
	:: survivor[node] && trim != NONE -> trim = trim | received[node]
#else
	:: survivor[node] && trim != NONE -> trim = trim & received[node]
#endif
	:: else
	fi
}

inline propose() {
#ifndef IGNORE_ACCEPTED
	trim = (highest > 0 -> adopted : trim); /* that proposal may have been decided */
#endif
	highest = 0; adopted = 0;
	waiting = participants
}

inline accept(node) {
	acceptedIn[node] = ballot;
	acceptedTrim[node] = trim;
	waiting = waiting & ~(1 << node)
}

inline decide() {
	assert(!decided || decision == trim);
	decided = true;
	decision = trim;
	waiting = participants
}

inline finish(node) {
	if
	:: survivor[node] && trim != NONE -> deliverTrim(node, trim)
	:: else
	fi;
	/* The survivors whose reports made the trim have all of it. */
	assert(ballot > 1 || !survivor[node] || length[node] == count(trim));
#ifdef SHORTEST_LOG
	end = (waiting == participants || length[node] < end -> length[node] : end);
#else
	end = (length[node] > end -> length[node] : end);
#endif
	waiting = waiting & ~(1 << node)
}

proctype leader(byte ballot; byte participants) {
	byte waiting = participants, trim = NONE, highest, adopted, end;

endPrepare:
	do /* Prepare and Promise */
	:: d_step { has(waiting, 0) && promised[0] < ballot -> promise(0) }
	:: d_step { has(waiting, 1) && promised[1] < ballot -> promise(1) }
	:: d_step { has(waiting, 2) && promised[2] < ballot -> promise(2) }
	:: d_step { waiting == 0 -> propose() } break
	od;

endPropose:
	do /* Propose and Accepted */
	:: d_step { has(waiting, 0) && follows(0) -> accept(0) }
	:: d_step { has(waiting, 1) && follows(1) -> accept(1) }
	:: d_step { has(waiting, 2) && follows(2) -> accept(2) }
	:: d_step { waiting == 0 -> decide() } break
	od;

endDecided:
	do /* Decided and Ready */
	:: d_step { has(waiting, 0) && follows(0) -> finish(0) }
	:: d_step { has(waiting, 1) && follows(1) -> finish(1) }
	:: d_step { has(waiting, 2) && follows(2) -> finish(2) }
	:: waiting == 0 -> break
	od;

	/* Commit. With one restart, a quorum has a survivor, so the next view has all that was delivered. */
	assert(end >= delivered);
#ifdef REACH
	assert(ballot < 2 || !restarted || end < N)
#endif
}

init {
	byte first, second;
	atomic {
		runView();
		select (first : 1 .. 7);
		select (second : 1 .. 7);
		if
		:: count(first) >= QUORUM && count(second) >= QUORUM -> run leader(1, first); run leader(2, second)
		:: else -> goto done
		fi;
		first = 0; second = 0
	}
	if /* a node that restarts keeps its promises, but abandons the ballot that it followed */
	:: d_step { restarted = true; restart(0); following[0] = 0 }
	:: d_step { restarted = true; restart(1); following[1] = 0 }
	:: d_step { restarted = true; restart(2); following[2] = 0 }
	fi;
done:
	skip
}
