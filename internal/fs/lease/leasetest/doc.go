// Package leasetest runs the leases and rights of two mounts on a cluster in memory, in virtual time. It is
// for the tests of package lease and of the packages that a lease.Holder uses.
package leasetest
