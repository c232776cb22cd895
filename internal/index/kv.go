package index

// KV is the ordered store underlying an Index. Calls to Apply must not overlap. All other methods
// are safe for concurrent use, including during Apply.
type KV interface {
	// Get returns the value of key. The value is immutable, and the caller may retain it.
	Get(key []byte) (value []byte, ok bool, err error)
	// Iter returns an unpositioned iterator over a snapshot of the keys in [from, to).
	Iter(from, to []byte) (Iter, error)
	// Apply applies the changes atomically (X1). If a key occurs twice, the later change wins. The
	// store may retain the keys and values, so the caller must not modify them.
	Apply(changes []Change) error
	// Err returns the fatal error that stopped the store, including one from background work.
	Err() error
	// Flush makes everything applied so far durable.
	Flush() error
	// Close closes the store. Unflushed changes may be lost.
	Close() error
}

// Change sets or deletes one key of a KV.
type Change struct {
	Key, Value []byte
	Delete     bool
	New        bool // hint: the key is absent, so a buffered delete will need no tombstone
}

// Iter iterates over a snapshot of a KV. The positioning methods return Valid, and invalidate
// earlier results of Key and Value. An Iter is not safe for concurrent use.
type Iter interface {
	SeekGE(key []byte) bool // to the first key >= key
	SeekLT(key []byte) bool // to the last key < key
	Next() bool
	Prev() bool
	Valid() bool
	Key() []byte
	Value() []byte
	Close() error // returns the first error encountered while iterating
}
