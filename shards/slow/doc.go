// Package slow finds members that are far slower than their peers, and decides when such a member
// may return after its demotion. A view runs at the speed of its slowest member, which failure
// detection does not notice as long as the member responds at all. The package is a pure state
// machine: the engine feeds a Detector with measurements and messages, and sends what Tick returns.
//
// Lag alone identifies no culprit. It also grows behind a member that is a tenth slower, behind a
// sender whose own link is slow, and in a cluster that is slow throughout. The detector therefore
// compares what members achieve at the same work. Members exchange Reports only while one of them
// sees a symptom, so a healthy cluster pays nothing. Durations below are for the default
// Config.Timeout of 2 s.
//
// # Disk and CPU
//
// Each member measures its mean sync time, and the share of the time that it spends applying
// operations or waiting to be scheduled, in windows of a second. It declares itself slow after four
// consecutive windows in which a value is high in absolute terms and eight times that of a majority
// (load.go).
//
// # Links
//
// A member starts a link test when the echo of one of its heartbeats is 125 ms overdue, and the
// others follow. For 1.5 s, every member exchanges padded probes with every other. A link's rate is
// that of its fastest probe or, if a probe is queued behind other traffic, the rate at which that
// traffic moves. A member accuses the peers to which its rate is an eighth of that to a majority.
// Probes load both directions, so all peers accuse a member with a slow uplink or downlink, while
// that member finds them equally slow. A member is slow if a majority accuses it and it lags. If
// two members accuse only each other, the path between them is slow, and the one with less data to
// send is chosen (links.go, verdict.go).
//
// # Probation
//
// A demoted member is a learner: it follows the log from outside the view. It may return after a
// whole probation period in which it kept up. That is so while its disk and CPU are within four
// times the members', and it either trails the log by less than a second with no backlog of its own
// to send, or passes a link test. Probation lasts 10 s, and doubles with each relapse up to about
// ten minutes (probation.go).
//
// Invariants
//
//	SL1  A member whose link, in either direction, disk or CPU stays far slower than those of a
//	     majority is named by every member. No other member is named because of it.
//	SL2  If all members are equally slow, none is named, whichever of them write.
//	SL3  A pause, however long, or a slow sync that does not recur names no member.
//	SL4  A learner returns only after it has kept up for a whole probation period, which doubles
//	     with each relapse.
//	SL5  Members that see no symptom exchange no messages, and link tests that find nothing become
//	     less frequent.
package slow
