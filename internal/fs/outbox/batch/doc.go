// Package batch holds the changes that write-back has answered, and that the namespace has not
// applied yet. It decides which changes may share one operation, and shows the mount its own
// changes. It sends nothing and never blocks; package outbox does both.
//
// A queued change is a step, and a batch is a series of steps that the namespace applies atomically
// (namespace.Batch). A batch also has the first contents of the files that its steps create
// (new_inode.go). The newest batch is open until it is sealed, and only an open batch changes.
//
// The mount's own calls read a draft: the applied state with the queue on top (draft.go).
package batch
