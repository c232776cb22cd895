// Package lograte limits how often a log repeats a warning, so that a lasting fault or an
// application that repeats a failing call cannot fill the disk. Nodes, clients, replicated servers
// and replicated objects pass their logger through Limit once; other code just logs.
//
// # Guarantees
//
//   - A warning or error appears at most burst times, and then once a second.
//   - A repeated message does not suppress a different one.
package lograte
