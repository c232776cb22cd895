// Package s3proxy is a reverse proxy that makes a real S3 server behave as object stores do on a bad
// day. It is for tests and benchmarks of backups, and counts their requests and bytes.
//
// A seed decides the sequence of the faults. Which request meets which fault also depends on the
// order in which concurrent requests arrive.
//
// The proxy never changes a byte of an object, and never loses one. So any report of damage or loss
// behind the proxy is false.
package s3proxy
