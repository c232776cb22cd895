// Package clock keeps the time of a node or client when the system clock jumps.
//
// Timestamps never decrease, so a cluster that follows a wrong clock for one second keeps the error
// for as long as the clock was off. A Clock therefore compares the system clock with the time since
// boot. It follows steps of up to MaxStep. After a larger one it counts on from where it was, until
// one of these happens:
//
//   - The system clock comes back.
//   - The system clock agrees with a node that serves (Compare). This machine was paused, or it
//     started with a wrong clock.
//   - The operator says that the system clock is right (Accept).
//
// The time since boot also covers a restart of the process. It does not cover a reboot, after which
// a clock that is a day ahead looks like a day of downtime. Three rules limit the harm:
//
//   - History ages at most four times as fast as the machine runs (Expiry).
//   - More than MaxDowntime counts as a jump.
//   - Once the clocks are corrected, the timestamps are ahead of them. They then advance at half
//     speed until real time has caught up (Reach).
//
// A Clock remembers the periods in which timestamps were not real time, and Check refuses to look up
// a time in them.
//
// # Invariants
//
//	CK1  Time follows a step of more than MaxStep only on the word of the operator or of a node that
//	     serves, or out of a time that is known to be wrong.
//	CK2  A jump does not advance Expiry.
//	CK3  Check fails for a time at which the timestamps may have been off by more than MaxStep.
package clock
