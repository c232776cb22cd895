// Package move takes subgroups from one group to another. Package router defines the terms, and package
// group applies the steps.
//
// Move copies a subgroup with its history to another group while the subgroup is in use. Further
// rounds copy the keys that have changed meanwhile. Only for the last round does Move seal the
// source, which then rejects the subgroup's operations with errs.Moved. The caller decides the
// outcome: Activate passes the subgroup to the destination, and Unseal gives it back to the source.
//
// A row does not contain file data, but refers to the log record that has the data. The
// destination's copy of a record's data is called a piece. Data that several subgroups share is
// copied once, and not at all if the destination has the data already (borrow.go).
//
// The same steps replace a source that is lost (recreate.go), and restore a backup (replace.go).
//
// # Invariants
//
// The numbers are shared with package router.
//
//	RT6   A move preserves the result of every read at a timestamp whose history is retained.
package move
