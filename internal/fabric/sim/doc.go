// Package sim is a deterministic fabric that runs a whole cluster on one goroutine, in virtual
// time, with delays and faults drawn from a seed.
//
// A Network is a queue of events ordered by time. Each node is an Endpoint, which implements
// fabric.Fabric. Step runs the next event: either a delivery with its callbacks, or a function
// scheduled with At, such as a timer or the completion of a disk sync. There is no other activity,
// so a simulator that also draws its own choices from a seed replays exactly.
//
//	Flush --> packet --> receiver's inbox        --> Step: applies writes, words and
//	                     (one FIFO per direction,    messages in order, then calls Wake
//	                     random delay per item)
//
// Up and Down pass through the same FIFO. They are therefore ordered with the connection's data,
// and the two ends see them at different times. The faults are:
//
//	Clog, Unclog      hold traffic in one direction
//	Partition, Heal   hold both directions; the connection breaks unless healed in time
//	Break             break the connection; a random prefix of the data in flight arrives
//	Pause, Resume     hold everything addressed to a node, including Up and Down
//	Crash             stop a node as if by SIGKILL; Endpoint restarts it with empty memory
//	SetRate           limit the bandwidth of a node, or with SetPathRate of one of its links
//
// The payload of a Write is read from the sender's memory as late as the contract allows, on
// delivery or when the connection breaks, to expose senders that reuse it too soon. With
// Config.Tear, packets arrive in pieces: a Write in several parts, words one at a time. With
// Config.Early, writes overtake earlier traffic in every order that F1 allows.
//
// # Guarantees
//
//   - A run is determined by the configuration and the calls made, as the trace hash verifies.
//   - Time never decreases, and simultaneous events run in the order they were scheduled.
//   - Callbacks run only inside Step.
//   - A fault never reorders, duplicates or corrupts the traffic from one node to another. It either
//     delays the traffic or loses a suffix, in which case both ends get Down (F1, F3).
package sim
