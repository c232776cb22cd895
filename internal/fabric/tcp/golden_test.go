package tcp

import (
	"bytes"
	"testing"

	"dfs/tests/golden"
)

func TestGoldenFrames(t *testing.T) {
	handshakes := []handshakeMsg{{msgHello, 1, 2, []byte("hello")}, {msgRefusal, 1, 2, []byte("no")}, {msgReady, 1, 2, nil}}
	golden.Check(t, "tcp-handshake", handshakes, func(m handshakeMsg) []byte {
		var b bytes.Buffer
		_ = writeHandshake(&b, m) // a buffer takes all
		return b.Bytes()
	}, func(b []byte) (handshakeMsg, error) { return readHandshake(bytes.NewReader(b)) })

	headers := []header{{frameWrite, 5, 6, 7}, {frameWords, 8, 6, 16}, {kind: frameMessage, size: 5}}
	golden.Check(t, "tcp-frames", headers, func(h header) []byte {
		b := make([]byte, headerSize)
		h.put(b)
		return b
	}, parseHeader)
}
