#!/bin/bash
# github.com/minio/minio-go/v7 v7.4.1 does not check that a reply is from S3. The maintenance page of a load balancer
# is an empty listing if its status is 200, and a missing object if its status is 404. A caller cannot tell either from
# the real answer. internal/backup/store looks at the body before the library does.
#
# Seen: "200: 0 entries and errors" and "404: NoSuchKey".
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat > main.go <<'END'
package main

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/minio/minio-go/v7"
)

func connect(status int) *minio.Core {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		w.WriteHeader(status)
		fmt.Fprint(w, "<html><body>Down for maintenance</body></html>")
	}))
	core, _ := minio.NewCore(strings.TrimPrefix(server.URL, "http://"), &minio.Options{Region: "us-east-1"})
	return core
}

func main() {
	count := 0
	for range connect(200).ListObjectsIter(context.Background(), "bucket", minio.ListObjectsOptions{}) {
		count++
	}
	fmt.Println("200:", count, "entries and errors")
	_, _, _, err := connect(404).GetObject(context.Background(), "bucket", "key", minio.GetObjectOptions{})
	fmt.Println("404:", minio.ToErrorResponse(err).Code)
}
END
go mod init finding 2>/dev/null
go get github.com/minio/minio-go/v7@v7.4.1 2>/dev/null
go run . | tee output
diff - output <<'END'
200: 0 entries and errors
404: NoSuchKey
END
