// Package retention says which moments of the past are kept. It is pure arithmetic on timestamps: the state that it
// works on is a record of package namespace, so that every node answers alike, and who deletes what no kept moment
// sees does that on its own, whenever it likes.
//
// Every moment since Kept.From is kept, and before it single ones, the cuts:
//
//	          From                 now
//	|  |  |  | ##########################
//	Cuts
//
// As time passes From moves forward by Policy.Next, and leaves behind a cut at each full hour, day or whatever the
// policy says, and at each snapshot. A reader who asks for a moment that is gone gets the last one kept before it.
//
// Invariants
//
//	R1  what was let go does not come back: each moment that Next keeps was kept before.
//	R2  a snapshot is kept while it is listed.
//	R3  within the reach of a tier there is a cut in each of its periods, unless R1 forbids it.
//	R4  Next is idempotent, and does not depend on how often it was called on the way.
//	R5  Resolve(t) is the last kept moment at or before t, First(t) the first at or after it, and Any(since, until) says
//	    whether one lies in [since, until).
//
// R3 and R4 hold for policies whose periods divide each other, as hours and days do.
package retention
