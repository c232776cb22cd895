// Package retention computes which timestamps remain available for historical reads. It is pure
// arithmetic. Package retain replicates the result, so that all nodes agree on it, and each node
// independently garbage-collects data that is invisible at every retained timestamp.
//
// All timestamps from Retained.From onwards are retained. Before that, only individual retention
// points are:
//
//	          From                 now
//	|  |  |  | ##########################
//	Points
//
// As time passes, Policy.Next advances From and leaves a point at each snapshot and each period
// boundary of the policy, such as every hour or day. A read at an expired timestamp resolves to the
// latest retained one before it.
//
// # Invariants
//
//	RE1  Expiry is permanent: Next retains only timestamps that were retained before.
//	RE2  A snapshot's timestamp is retained as long as the snapshot exists.
//	RE3  A tier has a point in every period within its duration, unless RE1 forbids it.
//	RE4  Next is idempotent, and its result does not depend on how often it ran earlier.
//	RE5  Resolve(t) is the last retained timestamp at or before t, First(t) is the first at or after
//	     t, and Any(since, until) reports whether there is one in [since, until).
//
// RE3 and RE4 hold for policies whose periods divide each other, as hours and days do.
package retention
