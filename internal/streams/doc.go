// Package streams is the state machine of named, ordered message streams. Replicated objects and
// replicated servers are built on it: each of their replicas reads a stream and executes it.
//
// A stream lives in a data shard, beside file contents. It therefore has the order, the clock and
// the replicas of that shard's group, and moves with it. The engine only stores a stream, so no
// code of an application runs on its event loop, and a reader that is slow delays only itself.
//
// A stream is a chain of entries. An entry is either a batch of messages or a view, which lists the
// stream's members: the sessions that execute it. Each message and each view has the next version.
//
// A persistent stream has a row for each entry and keeps the messages in the log. Members store
// snapshots of their state in it, after which older entries can be trimmed. A volatile stream has
// neither. Its entries exist only in the memory of the nodes that delivered them (Delivered), and
// its state only in its members. When the last ready member has left, it begins a new epoch, empty.
//
// # Encoding
//
// Only sections and entries are versioned rows. A move can therefore copy them while the stream is in
// use, and their data outlives a Trim until that is durable. No reader needs their history.
//
// Operations begin with the byte 0xfe. Keys begin with 't', the stream's name with its length, and
// its shard (2 bytes, big-endian), and continue with:
//
//	'c' time(8) index(4)  a section of the snapshot at that time: its data
//	'd'                   when it was deleted, if the data shard had a loss before
//	'e' time(8)           an entry: its data, and the other fields of Entry
//	'h'                   the head: position, trim point, epoch, the upload in progress
//	'm'                   the members
//	'p'                   the specification
//	'r' sender(8)         a sender's last counter, and the positions of its last batches
//	's' time(8)           a snapshot
//
// The key 't' 0 holds the time of the data shard's last loss, and 't' 0 1 that of the last deletion or
// change of specification of a persistent stream.
//
// # Invariants
//
//	ST1  Entries form a chain: each names the position of its predecessor, and has a later time.
//	ST2  A sender's batches are appended at most once, in the order of their counters and without gaps.
//	     A repetition of one of the last Window batches yields its position.
//	ST3  A snapshot is listed only when one member has stored all of its sections.
//	ST4  The entries after State.Start are readable, and Start is the beginning or a listed snapshot.
//	ST5  The ready members of a volatile stream descend from the member that began its epoch.
//	ST6  A malformed or rejected operation changes nothing, and none deletes more than 1024 rows.
//	ST7  A stream that a data shard may have forgotten does not start empty until it has been deleted.
package streams
