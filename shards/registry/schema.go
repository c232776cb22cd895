package registry

import (
	"encoding/json"
	"fmt"
	"strings"

	"dfs/shards/arbiter"
	"dfs/shards/placement"
)

// decoders has a function for each key that Declare was called with.
var decoders = map[string]func(value []byte) error{}

// Declare says that the value of a key is a T. A key that ends in a slash stands for all keys with that
// prefix. The package that owns the key must call Declare in an init function.
//
// A reader must never take a value that it cannot decode for an absent value. A node that found no layout,
// for example, would delete its replicas. Few readers could do anything useful with an error either. So the
// replica of the root group checks each value before any reader can see it, and halts at a value that this
// binary cannot decode (RG3).
func Declare[T any](key string) {
	decoders[key] = func(value []byte) error { return json.Unmarshal(value, new(T)) }
}

func init() {
	Declare[uint32](fencePrefix)
	Declare[uint64](givenUpKey)
	// The packages of these keys are pure, and cannot import this one.
	Declare[placement.Layout](placement.LayoutKey)
	Declare[arbiter.Record](declaration(arbiter.Key(0)))
}

// declaration returns the argument of Declare that covers a key.
func declaration(key string) string {
	if i := strings.IndexByte(key, '/'); i >= 0 {
		return key[:i+1]
	}
	return key
}

// Validate implements group.Machine.ValidateEntry. It accepts any value for a key that was not declared,
// because this binary never reads such a key.
func Validate(key string, value []byte) error {
	if decode := decoders[declaration(key)]; decode != nil {
		if err := decode(value); err != nil {
			return fmt.Errorf("registry entry %q: %w", key, err)
		}
	}
	return nil
}
