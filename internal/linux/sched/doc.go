// Package sched helps goroutines that block in system calls to cooperate with the Go scheduler.
//
// A thread in a system call keeps its processor (P) until the runtime's monitor thread, sysmon,
// reclaims it. If such threads hold all processors, every other goroutine stalls until then,
// including those that handle peer traffic. Reserve prevents this by raising GOMAXPROCS. Bell and
// Rescheduler avoid needless thread wakeups. SinceBoot is a clock for leases that needs no system
// call.
//
// # Guarantees
//
//   - GOMAXPROCS returns to its original value once all reservations are released. A value set in the
//     environment is never changed.
package sched
