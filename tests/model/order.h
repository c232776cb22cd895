/*
 * The multicast of one view with three members, as far as its end depends on it.
 *
 * Member i has sent message i, and the order delivers them by rank. A set of messages is a bit mask.
 * Members receive in any order, so at the end of the view each has an arbitrary set. A trim is a set
 * too: the messages outside it are skipped, and the later ones move up to their versions.
 * Nulls, which members need not acknowledge, are left to the simulator.
 */
#define N 3
#define NONE 8 /* no trim */
#define has(set, rank) ((set) >> (rank) & 1)
#define count(set) (has(set, 0) + has(set, 1) + has(set, 2))

byte received[N];
bool survivor[N] = true; /* the member has not restarted, so it still has its rings */
byte length[N];          /* of each log */
byte named[N];           /* for each version, 1 + the message that some log has had there */
byte synced;             /* length of the prefix that all members have persisted */
byte delivered;          /* length of the longest prefix that a member delivered in the open view */

byte rank, position; /* scratch variables, 0 between steps */

/* append logs a message. This is the main property: a version names one record for ever. */
inline append(node, version, message) {
	assert(named[version] == 0 || named[version] == message + 1);
	named[version] = message + 1;
	if
	:: length[node] <= version -> length[node] = version + 1
	:: else
	fi
}

/* deliverTrim logs a trim up to the first message that the member lacks (multicast.Group.Trim). */
inline deliverTrim(node, trim) {
	position = 0;
	for (rank : 0 .. N - 1) {
		if
		:: has(trim, rank) && has(received[node], rank) -> append(node, position, rank); position++
		:: has(trim, rank) && !has(received[node], rank) -> break
		:: else
		fi
	}
	rank = 0; position = 0
}

/* least sets trim to what all survivors among the nodes have received, or to NONE without one. */
inline least(nodes, trim) {
	trim = NONE;
	for (rank : 0 .. N - 1) {
		if
		:: has(nodes, rank) && survivor[rank] -> trim = (trim == NONE -> received[rank] : trim & received[rank])
		:: else
		fi
	}
	rank = 0
}

/*
 * runView chooses any state in which the view can end. A message is delivered only when all members
 * have received it and all before it. A prefix is synced only when all members have logged it.
 */
inline runView() {
	byte node, stable, chosen;
	for (node : 0 .. N - 1) {
		select (chosen : 0 .. 7);
		received[node] = chosen | 1 << node
	}
	do
	:: stable < N && has(received[0] & received[1] & received[2], stable) -> stable++
	:: else -> break
	od;
	select (synced : 0 .. stable);
	for (node : 0 .. N - 1) {
		select (chosen : synced .. stable);
		do
		:: length[node] < chosen -> position = length[node]; append(node, position, position)
		:: else -> break
		od;
		delivered = (chosen > delivered -> chosen : delivered)
	}
	node = 0; stable = 0; chosen = 0; position = 0
}

/* restart loses the rings of a member, and the part of its log that was not synced. */
inline restart(node) {
	survivor[node] = false;
	received[node] = 0;
	length[node] = synced
}
