// Package placement decides which nodes store the data of which shard.
//
// It uses rendezvous hashing (Thaler and Ravishankar, A Name-Based Mapping Scheme for Rendezvous,
// 1996): each node has a pseudorandom weight for each shard, and the heaviest nodes store it.
//
// Invariants
//
//	PL1  A replica set depends only on the set of nodes, the shard and the replication factor.
//	PL2  Adding or removing a node moves only the replicas that this node gains or loses.
package placement
