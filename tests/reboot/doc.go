// Package reboot lets a test imitate the restart of a machine, as far as lost calls are concerned.
//
// A test that kills a node to imitate the crash of a machine outlives that machine, which no real program does. The next
// mount would take the test for a job that has lost calls, and give it an error.
//
// # Guarantees
//
//   - The next mount of a data directory reports no loss from before the call.
package reboot
