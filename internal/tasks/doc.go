// Package tasks lets blocking code run both on the Go runtime and in a deterministic simulator.
//
// Such code starts goroutines, blocks and reads the clock only through a Scheduler. It holds no
// mutex while it blocks, and does not depend on the order of a map.
//
// # Invariants
//
//	TK1  A Signal's channel is closed by the first Broadcast after it was obtained.
package tasks
