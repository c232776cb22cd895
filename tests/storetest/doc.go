// Package storetest runs a real S3 server on the loopback interface, for tests and benchmarks of backups.
//
// The program must be on PATH. `scripts/prepare minio seaweedfs` installs both in bin/conda/bin, which make
// adds to PATH. A test that uses a server belongs in tests/long.txt.
package storetest
