// Package buffers recycles the large byte slices that carry file data between processes. Allocating
// one for each message costs more than encrypting it: the runtime clears it, faults its pages in, and
// collects a small heap every few messages.
//
// # Ownership
//
// A buffer that is recycled too early puts one file's bytes into another, so the rules are few:
//
//   - A slice from Get has one owner, who may pass the slice on or Put it.
//   - A buffer with several holders has a Ref for each. A holder uses the bytes only through its
//     own Ref, and only until it releases that Ref.
//   - Put and Release are optional, because the garbage collector frees the rest. So code that
//     handles a failure just drops its buffers.
//
// Tests call Poison, which makes a breach of these rules show as wrong bytes.
package buffers
