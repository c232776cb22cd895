// Package session defines a program's connection to the streams of a cluster. Package hub implements
// it within a node, and package socket carries it to another process.
//
// # Guarantees
//
//   - An operation has a later timestamp than all that the node's sessions had completed or read
//     before, and survives a crash only with all of that.
package session
