package mutants

// releasedRules holds changes that look harmless, or like a fix, and would set a release apart from its predecessors.
var releasedRules = []mutant{
	one("a new symbolic link obeys the umask", "./tests/fixtures TestOperations", "namespace/apply.go",
		"inode.Mode |= 0o777", "inode.Mode |= 0o777 &^ umask"),
	one("linking a directory fails with another error", "./tests/fixtures TestOperations", "namespace/apply.go",
		"case n.IsDir(), n.protected():\n\t\treturn errs.NotPermitted, nil",
		"case n.IsDir(), n.protected():\n\t\treturn errs.IsDirectory, nil"),
	one("a queued file may have a later ctime", "./tests/fixtures TestOperations", "internal/fs/contents/fill.go",
		"c.now+int64(time.Second)", "c.now+int64(2*time.Second)"),
	one("a stream counts its bytes in another way", "./tests/fixtures TestOperations", "internal/streams/apply.go",
		"uint64(e.Size() + c.data.Len)", "uint64(c.data.Len)"),
	one("a repeated Begin fails", "./tests/fixtures TestOperations", "shards/group/move.go",
		"step.Attempt == s.attempt:\n\t\treturn errs.OK", "step.Attempt == s.attempt:\n\t\treturn errs.Exists"),
	one("the engine passes another checksum to Apply", "./tests/fixtures TestReplay", "shards/apply.go",
		"checksum.Sum{CRC: r.DataCRC()}", "checksum.Sum{CRC: ^r.DataCRC()}"),
	{"two fields of a frame change places", "./internal/fabric/tcp TestGoldenFrames", []edit{
		{"internal/fabric/tcp/handshake.go", "PutUint32(b[8:], uint32(msg.from))", "PutUint32(b[8:], uint32(msg.to))"},
		{"internal/fabric/tcp/handshake.go", "PutUint32(b[12:], uint32(msg.to))", "PutUint32(b[12:], uint32(msg.from))"},
		{"internal/fabric/tcp/handshake.go", "msg.from = ids.NodeID(", "msg.to = ids.NodeID("},
		{"internal/fabric/tcp/handshake.go", "msg.to = ids.NodeID(", "msg.from = ids.NodeID("},
	}},
}
