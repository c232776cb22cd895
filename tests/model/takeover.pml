/*
 * The end of a view that both the group's Paxos and a takeover can bring about (package arbiter).
 *
 * View 1 has three members and is registered. Any quorum can decide a trim and form view 2; that only
 * one trim is decided follows from viewchange.pml. At any time, a member of the registered view can take
 * the group over instead. Every step can be delayed for ever, which covers all partitions.
 *
 * Mutants: LOG_BEFORE_REGISTRY, IGNORE_REGISTERED_TRIM, OPEN_BEFORE_REGISTRY, ANYONE_TAKES_OVER.
 */
#include "order.h"

#define NOBODY N

/* The group's record in the registry. Each change of it is a compare-and-set. */
byte view = 1, members = 7, registeredTrim = NONE;
byte holder = NOBODY; /* the node that has taken over, which starts the second epoch */

/* The group's own view change. */
byte participants; /* 0 until the decision; they are the members of view 2 */
byte trim;
byte ready;        /* participants that have logged the trim */
byte end;          /* of the longest of their logs */
byte installed;    /* members that have installed view 2 */

bool writtenInView2; /* view 2 has opened, and all its members have synced an operation */
bool restarted;

#ifdef LOG_BEFORE_REGISTRY
#define mayLog true
#else
#define mayLog (registeredTrim != NONE || view > 1) /* the holder keeps the registered trim in its record */
#endif

#ifdef OPEN_BEFORE_REGISTRY
#define mayOpen true
#else
#define mayOpen (view == 2)
#endif

#ifdef ANYONE_TAKES_OVER
#define mayTakeOver(node) true
#else
#define mayTakeOver(node) (has(members, node) && (view == 1 || has(installed, node)))
#endif

inline salvage(node) {
	if
	:: !survivor[node] || has(installed, node) /* its rings, if any, are those of view 2 */
#ifndef IGNORE_REGISTERED_TRIM
	:: survivor[node] && !has(installed, node) && registeredTrim != NONE -> deliverTrim(node, registeredTrim)
#endif
	:: else -> deliverTrim(node, received[node])
	fi
}

proctype replica(byte node) {
endWaiting:
	do
	:: d_step { !restarted && ready == 0 -> restarted = true; restart(node) }

	:: d_step { participants != 0 && holder == NOBODY && view == 1 && registeredTrim == NONE -> registeredTrim = trim }

	:: d_step { has(participants & ~ready, node) && (!survivor[node] || mayLog) ->
		if
		:: survivor[node] -> deliverTrim(node, trim)
		:: else
		fi;
		ready = ready | 1 << node;
		end = (length[node] > end -> length[node] : end)
	}

	:: d_step { has(participants & ~installed, node) && ready == participants -> /* fetch, and install */
		length[node] = end;
		installed = installed | 1 << node
	}

	:: d_step { participants != 0 && installed == participants && holder == NOBODY && view == 1 ->
		view = 2; members = participants; registeredTrim = NONE
	}

	/* A view needs all its members, and the holder has left it. */
	:: d_step { participants != 0 && installed == participants && mayOpen && !has(participants, holder) ->
		assert(holder == NOBODY && end >= delivered);
		writtenInView2 = true
	}

	:: d_step { holder == NOBODY && mayTakeOver(node) -> holder = node } break
	od;

	if /* it may restart between the compare-and-set and the salvage */
	:: d_step { !restarted && !has(ready, node) -> restarted = true; restart(node) }
	:: true
	fi;
	d_step {
		salvage(node);
		assert(length[node] >= synced && (restarted || length[node] >= delivered));
		assert(!writtenInView2 || has(installed, node));
#ifdef REACH
		assert(ready == 0 || has(participants, node) || length[node] == end)
#endif
	}
}

init {
	byte quorum;
	atomic {
		runView();
		run replica(0); run replica(1); run replica(2)
	}
	atomic {
		if
		:: quorum = 3
		:: quorum = 5
		:: quorum = 6
		:: quorum = 7
		fi;
		least(quorum, trim);
		participants = quorum
	}
}
