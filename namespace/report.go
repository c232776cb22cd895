package namespace

import "dfs/internal/index"

// Report returns an encoded operation as mounts without a replica hear of it. r is the state just
// after the operation, which has succeeded.
//
// Report adds RenamedFiles to each rename that has moved no directory. A mount must make its kernel
// follow a renamed directory. Without the flag, every mount that knows the parent would need a
// round trip for each rename, only to find that the new name is that of a file.
func Report(r index.Reader, op []byte) []byte {
	if IsRename(op) {
		return reportRename(r, op)
	}
	batch, ok := decodeBatch(op)
	if !ok {
		return op
	}
	renames := false
	for i, s := range batch.Steps {
		if IsRename(s.Op) {
			batch.Steps[i].Op = reportRename(r, s.Op)
			renames = true
		}
	}
	if !renames {
		return op
	}
	return batch.Encode()
}

func reportRename(r index.Reader, encoded []byte) []byte {
	op, author, _ := decode(encoded)
	o, ok := op.(Rename)
	if !ok {
		return encoded
	}
	_, moved, err := Lookup(r, o.NewParent, o.NewName)
	_, exchanged, _ := Lookup(r, o.OldParent, o.OldName)
	if err != nil || moved == Directory || exchanged == Directory {
		return encoded
	}
	o.Flags |= RenamedFiles
	return WithAuthor(o.Encode(), author)
}
