// Package dataformat numbers the format of all that dfs stores and sends.
//
// A binary reads exactly one format. It refuses a data directory, a node or a client of any other
// format before it changes anything. Binaries of the same format can be mixed freely, and replace
// each other by live upgrade.
package dataformat

// Current is the format of this binary. It increases with every change to a data directory or to a
// protocol that an earlier binary would misread.
const Current = 34

// OldestRows is the oldest format whose rows of the index this binary understands. A backup has only rows and data,
// so it outlasts changes to the log and the protocols.
const OldestRows = 28
