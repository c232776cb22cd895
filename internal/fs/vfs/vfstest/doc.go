// Package vfstest runs the production vfs.Store on a cluster in memory, for tests of package vfs and
// of its users. The fsstore, the lease.Holder, the router, the engine and the state machines are all
// the real code. This package adds fixtures, and hooks with which a test holds back delivery, acts
// as another node, cuts links and injects failures.
//
//	test --> mount --> Store (hooks) --> fsstore --> router of Self ---+--> groups of routertest,
//	  +----> Store.MustFrom(Other, ...) -----------> router of Other --+    with one replica each
//
// # Time
//
// The clock of the mount's leases stands still. Otherwise a term could end, or a renewal could enter
// the order, in the middle of a test that holds or counts operations. A pause that the Holder makes
// before it asks for a lease then lasts forever too. So a test that needs a certain lease calls
// TakeLease, and a test that runs a long workload calls StartClock.
package vfstest
