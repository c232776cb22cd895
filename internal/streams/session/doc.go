// Package session defines a program's connection to the streams of a cluster. Package hub implements
// it within a node, and package socket carries it to another process on the same machine.
package session
