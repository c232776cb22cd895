package views

import (
	"math/big"
	"math/bits"
	"slices"

	"dfs/internal/leaf/ids"
)

// largestClique returns a large fully connected subset of nodes, which must be sorted. It grows a
// set greedily from each node in turn, and prefers the earliest of the largest. It runs for every
// state that a node receives during a view change, so it works on bit sets.
func largestClique(nodes []ids.NodeID, states map[ids.NodeID]state) []ids.NodeID {
	neighbors := mutualLinks(nodes, states)
	var best, set []ids.NodeID
	var candidates big.Int
	for first := 0; first < len(nodes) && len(best) < len(nodes); first++ {
		set = append(set[:0], nodes[first])
		candidates.Set(&neighbors[first])
		for k := 1; k < len(nodes); k++ {
			if i := (first + k) % len(nodes); candidates.Bit(i) == 1 {
				set = append(set, nodes[i])
				candidates.And(&candidates, &neighbors[i])
			}
		}
		if len(set) > len(best) {
			best = slices.Clone(set)
		}
	}
	slices.Sort(best)
	return best
}

// mutualLinks returns, for each of nodes, the indexes of the nodes with which it has a link that
// both ends report.
func mutualLinks(nodes []ids.NodeID, states map[ids.NodeID]state) []big.Int {
	n := len(nodes)
	reported := make([]bool, n*n)
	for i, node := range nodes {
		j := 0
		for _, peer := range states[node].Links { // ascending, like nodes
			for j < n && nodes[j] < peer {
				j++
			}
			if j < n && nodes[j] == peer {
				reported[i*n+j] = true
			}
		}
	}
	neighbors := make([]big.Int, n)
	for i := range n {
		words := make([]big.Word, n/bits.UintSize+1)
		for j := range n {
			if reported[i*n+j] && reported[j*n+i] {
				words[j/bits.UintSize] |= 1 << (j % bits.UintSize)
			}
		}
		neighbors[i].SetBits(words)
	}
	return neighbors
}
