// Package changes tells a caller what has changed: between two moments (Diff), over an interval (Log
// and Moments), and as it happens (Watch). It shows only what the caller could also find by listing
// history, and changes nothing.
//
// Diff and Log read no log. They walk the names of a tree, and ask the index which blocks of inodes
// have new rows in the interval (inode_filter.go), so that unchanged files cost almost nothing. Log then
// reads the versions of those rows, which record their authors (finder.go), follows a file across
// renames (follow.go), and finds the paths of each moment (path_finder.go).
package changes
