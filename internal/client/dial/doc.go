// Package dial is what client mounts and the programs that call objects have in common: a data directory
// with a key, its enrolment with a token, and the handshake with a node. It links no FUSE code. Package
// client states the invariants.
package dial
