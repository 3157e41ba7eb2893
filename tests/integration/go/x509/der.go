package main

import (
	"encoding/asn1"
	"slices"
)

// node is a DER element. Its contents are data, followed by the children.
type node struct {
	tag      byte
	data     []byte
	children []*node
	// Whether to encode the length in more bytes than needed.
	isPadded bool
}

func text(tag byte, data string) *node         { return &node{tag: tag, data: []byte(data)} }
func parent(tag byte, children ...*node) *node { return &node{tag: tag, children: children} }
func sequence(children ...*node) *node         { return parent(0x30, children...) }
func oid(components ...int) *node              { return marshal(asn1.ObjectIdentifier(components)) }

func marshal(value any) *node { return unmarshal(must(asn1.Marshal(value))) }

func unmarshal(der []byte) *node {
	var raw asn1.RawValue
	must(asn1.Unmarshal(der, &raw))
	n := &node{tag: der[0]}
	if !raw.IsCompound {
		n.data = slices.Clone(raw.Bytes)
		return n
	}
	for rest := raw.Bytes; len(rest) > 0; {
		n.children = append(n.children, unmarshal(rest))
		rest = must(asn1.Unmarshal(rest, new(asn1.RawValue)))
	}
	return n
}

func (n *node) encode() []byte {
	contents := slices.Clone(n.data)
	for _, child := range n.children {
		contents = append(contents, child.encode()...)
	}

	size := len(contents)
	length := []byte{byte(size)}
	if size > 0xff || n.isPadded {
		length = []byte{0x82, byte(size >> 8), byte(size)}
	} else if size > 0x7f {
		length = []byte{0x81, byte(size)}
	}
	return slices.Concat([]byte{n.tag}, length, contents)
}

func (n *node) descendants() []*node {
	all := []*node{n}
	for _, child := range n.children {
		all = append(all, child.descendants()...)
	}
	return all
}

// mutate damages one element of the tree. The lengths around it stay consistent.
func (g *generator) mutate(tree *node) {
	g.isOdd = true
	n := pick(g, tree.descendants()...)
	someByte := pick(g, append([]byte("\x00\x01\x02\x7f\x80\xff .*@:/%[#?\\\"09Z+"), byte(g.IntN(256)))...)

	switch kind := g.IntN(10); {
	case kind == 0:
		n.tag ^= 1 << g.IntN(8)
	case kind == 1:
		n.tag = pick[byte](g, 1, 2, 3, 4, 5, 6, 12, 18, 19, 20, 22, 23, 24, 26, 28, 30, 0x30, 0x31, 0x81, 0x82, 0x86, 0x87, 0xa0)
	case kind == 2 && g.chance(50):
		n.isPadded = true
	case kind == 2:
		n.data, n.children = nil, nil
	case len(n.children) > 0:
		at, other := g.IntN(len(n.children)), g.IntN(len(n.children))
		switch kind {
		case 3, 4:
			n.children = slices.Delete(n.children, at, at+1)
		case 5, 6:
			n.children = slices.Insert(n.children, other, n.children[at])
		case 7:
			n.children[at], n.children[other] = n.children[other], n.children[at]
		default:
			n.children = slices.Insert(n.children, g.IntN(len(n.children)+1), text(pick[byte](g, 1, 2, 5, 0x80), string([]byte{someByte})))
		}
	case kind <= 4 || len(n.data) == 0:
		n.data = slices.Insert(n.data, pick(g, 0, len(n.data), g.IntN(len(n.data)+1)), someByte)
	default:
		at := pick(g, 0, len(n.data)-1, g.IntN(len(n.data)), g.IntN(len(n.data)))
		switch kind {
		case 5:
			n.data = slices.Delete(n.data, at, at+1)
		case 6, 7:
			n.data[at] ^= 1 << g.IntN(8)
		default:
			n.data[at] = someByte
		}
	}
}
