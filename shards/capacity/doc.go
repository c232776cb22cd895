// Package capacity tracks the free space of a group's members and decides which operations fit.
//
// Every member stores every operation, so one full disk would stall the group. Members therefore
// report their space to each other, and a sender refuses an operation before it is ordered. Each
// disk keeps a reserve for the work that frees space; docs/internals.md lists the stages.
package capacity
