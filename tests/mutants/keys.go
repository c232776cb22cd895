package mutants

const ringTests = "./internal/identity Test"

// keyRotation holds the bugs that would let the thief of a disk outlast a rotation of the keys.
var keyRotation = []mutant{
	one("a rotation seals the key for an offer that the node has not signed", ringTests, "internal/identity/ring.go",
		"return next.Offers[node].isFrom(Witness{node, n.Key})", "return next.Offers[node].Key != nil"),
	one("a rotation keeps a draft that a removed node can read", ringTests, "internal/identity/ring.go",
		"delete(next.Offers, node)\n\t\t\tnext.Draft = nil\n\t\t\tnext.Sealed = nil",
		"delete(next.Offers, node)"),
	one("a rotation that is repeated uses the keys of the first attempt", ringTests, "internal/identity/ring.go",
		"return r.Next.ID", `return "next"`),
	one("a rotation admits a node", ringTests, "internal/identity/ring.go",
		"if r.Next != nil || generation != r.Generation() {", "if generation != r.Generation() {"),
	one("a rotation hands the key to anybody who asks for an absent node", ringTests, "internal/identity/ring.go",
		"case !offer.isFrom(Witness{node, r.Nodes[node].Key}):", "case !offer.isFrom(Witness{node, offer.Key}):"),
	one("a rotation keeps a link that the thief has opened", "./internal/node/membership TestOpenLinks",
		"internal/node/membership/keys_peers.go", " && bytes.Equal(binding, l.binding):", ":"),
	one("a rotation is believed on the word of one node", ringTests, "internal/identity/charter.go",
		"endorsed >= min(2, len(t.Witnesses))", "endorsed >= 1"),
}
