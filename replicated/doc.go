// Package replicated gives Go programs replicated objects, on the engine of the dfs filesystem. It
// follows Derecho (Jha et al., Derecho: Fast State Machine Replication for Cloud Services, 2019).
//
// A [Type] is a Go type with registered methods. An [Update] may change the state: every replica
// executes it exactly once, in one total order. A [Query] reads the state at one replica, either the
// present or any retained moment of the past.
//
//	type Counter struct{ N int }
//
//	var counters = replicated.NewType[Counter]("counter")
//	var add = replicated.NewUpdate(counters, "add", func(c *Counter, _ replicated.Stamp, n int) (int, error) {
//		c.N += n
//		return c.N, nil
//	})
//
// A program reaches the cluster through a [Node], which it either embeds ([Start]) or shares with a
// running dfs node ([Connect]). On other machines it connects with a client token ([Dial]).
// None of these needs FUSE or root. [Open] then opens an [Object] by name. An
// object has one or more shards, each a separate value of the type with its own order and replicas.
// The programs that open an object are its hosts, among which the replicas are spread, unless they
// open it as clients. Any of them can call any shard.
//
// # Determinism
//
// The replicas stay equal only if an update's effect and reply depend on nothing but the state, the
// argument and the [Stamp]. It must not read a clock, random numbers or files, depend on the order
// of a map, or call a replicated object; a [Trigger] may do all that. A query must not change the
// state. Queries run concurrently with each other, but not with an update of the same shard. The
// replicas compare digests of their states, and one that differs is rebuilt.
//
// # Encoding
//
// Arguments, replies and snapshots are encoded field by field, under the field's name or that of a
// tag such as `cbor:"Name"`. Fields may be added later, and a host never drops one that it lacks.
// Types that implement [encoding.BinaryMarshaler] and [encoding.BinaryUnmarshaler] encode
// themselves.
//
// [Open] rejects types that would lose something: those with interfaces, with shadowed fields, with
// pointers in the keys of a map, or with unexported fields that are not tagged `cbor:"-"`. A state
// with such fields should implement [Snapshotter].
//
// A [time.Time] in an argument or a reply arrives with its instant and its offset, in a fixed zone.
// One in a state keeps its location. A snapshot also preserves shared pointers, maps and slices,
// and cycles. It fails if a pointer or a slice refers to only a part of another value in the state.
//
// # Failures
//
// Calls wait while a shard is unavailable, for as long as their context allows, and are repeated
// without the risk of a second execution. An update whose call ends with the context or with
// [ErrClosed] may still be executed. An update that was delivered survives the failure of any
// minority of the nodes. Once [Future.Durable] has returned, it also survives a power failure of all.
//
// # Guarantees
//
//   - A value that Open accepts survives encoding unchanged, or the encoding fails.
//   - No value that a caller, a method or a trigger receives shares memory with another.
package replicated
