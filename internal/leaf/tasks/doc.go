// Package tasks lets blocking code run both on the Go runtime and in a deterministic simulator.
//
// Such code starts goroutines, blocks and reads the clock only through a Scheduler. It holds no
// mutex while it blocks, and does not depend on the order of a map.
//
// # Guarantees
//
//   - A Signal's channel is closed by the first Broadcast after it was obtained.
//   - A wait succeeds only if its event has happened. Sleep fails if its context has ended.
//   - Until and Unlocked end with the mutex held, also when a simulator unwinds the goroutine.
package tasks
