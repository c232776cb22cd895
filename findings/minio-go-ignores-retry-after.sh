#!/bin/bash
# github.com/minio/minio-go/v7 v7.4.1 repeats a request that got "503 SlowDown", but ignores the header Retry-After.
# A server that asks for a pause of 30 s gets all ten attempts within 9 s, and the call then fails.
# internal/backup/store turns the repetition of the library off, and repeats requests in its transport.
#
# Seen: "10 requests within the pause: Please reduce your request rate."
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
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
)

func main() {
	var early atomic.Int64
	end := time.Now().Add(30 * time.Second)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if time.Now().Before(end) {
			early.Add(1)
		}
		w.Header().Set("Retry-After", "30")
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, "<Error><Code>SlowDown</Code><Message>Please reduce your request rate.</Message></Error>")
	}))
	core, _ := minio.NewCore(strings.TrimPrefix(server.URL, "http://"), &minio.Options{Region: "us-east-1"})
	_, _, _, err := core.GetObject(context.Background(), "bucket", "key", minio.GetObjectOptions{})
	fmt.Println(early.Load(), "requests within the pause:", err)
}
END
go mod init finding 2>/dev/null
go get github.com/minio/minio-go/v7@v7.4.1 2>/dev/null
go run . | tee output
diff - output <<'END'
10 requests within the pause: Please reduce your request rate.
END
