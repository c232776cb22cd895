// Package backup has no code. Its subpackages keep the history of a cluster off site:
//
//	cluster --> shipper --> store --> archive --> intake --> new cluster
//	                                     |
//	                                     +--> directory
//
// Package format has the objects that shipper writes and archive reads. The tests here run all of them together,
// on groups in one process and in virtual time.
package backup
