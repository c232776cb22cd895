// Package delay gives the benchmarks a network with a round trip, on one machine. It needs root.
//
// Not every kernel has netem. So Packets routes the packets of a network namespace to a TUN device
// instead of the loopback interface, and the calling process writes each one back later. That costs
// two more copies of each packet.
package delay
