// Package object runs replicated objects on streams, after Derecho (Jha et al., Derecho: Fast State
// Machine Replication for Cloud Services, 2019). It deals in bytes; package replicated adds the types.
//
// An object has a stream for each shard, numbered from 1, and a roster: the volatile stream 0, whose
// members are the programs that host the object. Every program computes the same shard map from a
// view of the roster (shardmap.go). A host runs a replica for each shard that the map gives it:
//
//	Join --> load a snapshot --> execute entries --> ready --> execute entries ... --> Leave
//
// A replica of a persistent shard loads from the stream, and one of a volatile shard from a ready
// member. Replicas only read streams, so a slow one delays no other.
//
// An update is a message, which any program appends directly. Each replica keeps the recent replies,
// and the sender collects them from its own replica or else from any other. A query goes to one
// replica in the same way. A query of the past runs on a second copy of the state, which the replica
// rebuilds from a snapshot and the entries after it. So does a snapshot or a digest that would
// otherwise pause the replica (capture.go).
//
// From time to time the leader begins a check, and the replicas report the digests of their states
// at that position (ballot.go). Only live states decide: if copies or replies differ, all repeat the
// check with those. Hosts watch their replicas and each other, and evict one that hangs (watch.go).
//
// The package blocks only through a tasks.Scheduler, so a simulator can run it.
//
// # Invariants
//
//	OB1  The state of a replica at a version is the result of the updates up to that version, in order,
//	     without those that panicked. An update that panics leaves no trace.
//	OB2  A replica that cannot execute an update stops. It never skips one.
//	OB3  A query is linearizable. A query at a time sees a state that is final and durable.
//	OB4  A replica that the map no longer lists leaves only when those that it lists are ready, and
//	     never as the last ready member.
//	OB5  A host's triggers see a shard's updates in order and at most once, from when it joined.
//	OB6  A malformed request fails and changes nothing.
//	OB7  No crash undoes the creation of an object that a program has opened.
//	OB8  A stored snapshot is one encoding of the state, and can be loaded. Members that compete to
//	     store one do not keep interrupting each other.
//	OB9  Some replica answers while a large state is encoded, except after digests have differed.
//	OB10 A replica that loses a check stops answering until it has loaded the state of a winner.
//	OB11 No program drops a field that a later release has set in the log or in a snapshot.
//	OB12 A host that hangs is replaced, unless it has the only state of a volatile shard.
//	OB13 An import creates all of an object, or nothing that can be opened.
//	OB14 A confined session can send the updates that the hosts have, query and watch, and only for the
//	     objects in its rights. It cannot stop a host, or displace the updates of another sender.
//	OB15 A watcher sees each update once and in order, or reports a gap.
//	OB16 A replica passes a check before others get its snapshot, unless it is alone or they lag.
package object
