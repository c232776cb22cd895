package outbox

// forced is set by the linker, for make suites WRITEBACK=1.
var forced string

// IsForced reports whether this binary was built to test write-back. A POSIX suite makes a few changes in
// each of many processes, so an ordinary mount queues almost none of them. In such a binary every change
// is part of a burst, frequent drains cause no pause, and a round waits for its whole interval.
func IsForced() bool { return forced != "" }
