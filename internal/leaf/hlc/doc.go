// Package hlc implements a hybrid logical clock (Kulkarni et al., "Logical Physical Clocks", 2014)
// as a single int64 of Unix nanoseconds. The clock follows physical time while that advances, and
// otherwise increments by one. The caller supplies physical time; the package reads no clock.
//
// Timestamps also address historical state. Every delivered message has one, they increase strictly
// within a group, and the state "as of T" is the result of all messages with a timestamp of at most
// T.
//
// The package does not monitor clock skew. The code that manages peer connections does so with
// Check.
//
// ParseSpan and FormatSpan handle human-readable durations such as 90s or 3d12h.
//
// # Invariants
//
//	H1  Successive calls to Now on one Clock return strictly increasing values.
//	H2  After Observe(t), Now returns a value greater than t.
//	H3  Check rejects a timestamp too far ahead of physical time, so the clock never adopts it.
package hlc
