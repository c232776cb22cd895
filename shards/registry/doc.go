// Package registry is the client of the cluster's registry: a small key-value store in the root
// group, with compare-and-set and JSON values. It holds the layout and the records of groups, nodes
// and clients.
//
// Invariants
//
//	RG1  A snapshot contains only durable entries, and never replaces a newer one.
//	RG2  Concurrent updates of a key take effect one after the other; none is lost.
//	RG3  A snapshot has no value that this binary cannot decode; see Declare.
//	RG4  An update keeps the fields of a value that this binary does not know.
package registry
