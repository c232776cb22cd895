// Package fabrictest is the conformance suite for implementations of fabric.Fabric. It tests the
// interface's guarantees as a black box, with injected faults.
//
// An implementation passes Run a function that creates a Net. If the Net runs on its own
// goroutines, the suite waits for callbacks. Otherwise it calls Net.Step until the awaited
// condition holds. The suite never sleeps.
//
// Invariants
//
//	The suite checks F1 to F5 of package fabric, and each test cites the ones it covers.
//	It accesses an implementation only through the fields of Net.
package fabrictest
