// Package membership connects a node to its peers, and adds, removes and moves nodes. It decides
// which configuration to propose; package views reaches agreement on it.
//
// Init founds every cluster, with one node and a certificate authority (package identity), and Join
// adds each further node. Nodes are added and removed by view changes: the newest view lists the
// nodes and their addresses.
//
// A standalone node (dfs up) is a first node that has no address yet. It neither listens nor dials,
// so it needs no keys, and cannot lose its files to a damaged key. Init gives it an address and keys.
//
// Joining has two steps. First, a claim in the registry (claims.go) consumes the token and assigns a node
// ID. The joiner receives its certificate and becomes a learner ("expected" in the status): all
// nodes connect to it, but it does not count towards quorums, so a learner that never starts is
// harmless. Second, once it has caught up, the leader (the first member of the view) adds it to the
// configuration and the view in a single view change. Both steps survive crashes: the joiner can
// retry at any node, and the next leader closes completed claims.
//
// Programs that embed a node can share a List of addresses and a secret instead (list.go). One without a
// node asks the others for a token, and the first on the list calls Init if none has a node.
//
// Package rotation does a node's part of a rotation of the keys, with the files and connections of keys.go.
//
// A replaced node is removed before its successor becomes a learner, because its Paxos promises
// were lost with its disk. A removal that would leave no quorum is rejected.
//
// A leaving node first drains its data (decommission.go) and then asks a peer to remove it, because
// a node never sees the view that excludes it. For the same reason, a node that was removed while
// down has to find out by asking its peers (diagnose.go).
//
// # Invariants
//
//	ND6  Node IDs are assigned in increasing order through the registry. Only dfs node
//	     replace and a reassembly reuse one, for the successor of a node.
//	ND7  The identity file is written last when a data directory is created, so an interrupted init
//	     or join can be repeated.
//	ND21 A program founds a cluster from a List only if, at one moment, every program on it was
//	     running without a node.
package membership
