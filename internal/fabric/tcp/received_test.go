package tcp

import (
	"sync/atomic"
	"testing"

	"dfs/internal/fabric"
)

// ReceivedFrom counts the bytes of a large write as they arrive, on raw and wrapped connections.
func TestReceivedFrom(t *testing.T) {
	for _, secure := range []bool{false, true} {
		one, two, wake := startPair(t, func(cfg *Config) {
			if secure {
				cfg.Secure = wrapConn
			}
		})
		const size = 8 << 20
		mem, word := fabric.Alloc(size), fabric.Alloc(64)
		two.Register(1, mem)
		two.Register(2, word)
		before := two.ReceivedFrom(1)
		one.Write(2, 1, 0, make([]byte, size))
		one.WriteWords(2, 2, 0, []uint64{1})
		one.Flush()
		for two.ReceivedFrom(1) == before {
			<-wake[2]
		}
		for atomic.LoadUint64(&fabric.Words(word)[0]) == 0 {
			<-wake[2]
		}
		if more := two.ReceivedFrom(1) - before; more < size || more > size+1<<10 {
			t.Errorf("secure %v: counted %d bytes for a write of %d", secure, more, size)
		}
		if two.ReceivedFrom(9) != 0 {
			t.Error("counted bytes from an unknown peer")
		}
	}
}
