package main

import (
	"crypto"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// The tags of the kinds of names.
const (
	emailTag = 0x81
	dnsTag   = 0x82
	uriTag   = 0x86
	ipTag    = 0x87
)

// A vocabulary is small, so that names, constraints and hosts often match.
type vocabulary struct{ usual, odd string }

var (
	domains = vocabulary{
		"example a.example A.Example b.a.example b.example aexample *.example *.a.example other a_b.example",
		"* *a.example a*.example a.*.example *.*.example a.example. .example a..example -a.example é.example a\x00.example a\tb.example 10.1.2.3 . \x7f",
	}
	addresses = vocabulary{"10.1.2.3 10.1.0.1 10.2.0.1 127.0.0.1 ::1 2001:db8::1", "::ffff:10.1.2.3 0.0.0.0 ::"}
	networks  = vocabulary{
		"10.0.0.0/8 10.1.0.0/16 10.1.2.3/32 0.0.0.0/0 127.0.0.0/8 ::/0 2001:db8::/32",
		"10.1.2.3/16 10.9.9.9/8 127.0.0.1/8 10.0.0.1/24 ::ffff:10.0.0.0/104 ::ffff:0.0.0.0/64 2001:db8::5/32",
	}
	localParts = vocabulary{"a@ b@ a.b@", `@ a..b@ .a@ "a"@ a\b@ \a@ a@b@ a(b@ a`}
	uris       = vocabulary{
		"spiffe://HOST/ns/x https://u:p@HOST:443/a%20b?q#f urn:HOST",
		"//HOST HOST ://HOST 1a://HOST https://HOST:x https://HOST:1:2 s://HOST:1:2 https://HOST/%zz https://HOST#% https://u^@HOST https://[::1]:1 https://[HOST] " +
			"https://HOST: https://%41HOST https://10.1.2.3 https:///HOST x:y://HOST /x://HOST s://HOST?%zz s://other\\@HOST s://:1 s://HOST] ///HOST",
	}
)

type generator struct {
	*rand.Rand
	fastKeys, otherKeys []crypto.Signer
	// Whether the current case may have, and whether it has, something malformed or exotic.
	mayBeOdd, isOdd bool
	// The kind of name that the current case concentrates on, or 0.
	focus byte
}

func pick[T any](g *generator, options ...T) T { return options[g.IntN(len(options))] }

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

// odd is like chance, for something malformed or exotic.
func (g *generator) odd(percent int) bool {
	isOdd := g.mayBeOdd && g.chance(percent)
	g.isOdd = g.isOdd || isOdd
	return isOdd
}

func (g *generator) word(words vocabulary) string {
	if g.odd(20) {
		return pick(g, strings.Split(words.odd, " ")...)
	}
	return pick(g, strings.Split(words.usual, " ")...)
}

// some returns between one and limit elements.
func (g *generator) some(limit int, element func() *node) []*node {
	elements := make([]*node, 1+g.IntN(limit))
	for i := range elements {
		elements[i] = element()
	}
	return elements
}

type certificate struct {
	key                        crypto.Signer
	subject, fields, algorithm *node
	extensions                 *node
	sign                       func([]byte) []byte
	// The DNS names and IP addresses.
	hosts []string
}

func (g *generator) newCase() (roots, chain [][]byte, host string) {
	g.mayBeOdd, g.isOdd = g.chance(40), false
	g.focus = pick[byte](g, 0, 0, 0, 0, dnsTag, ipTag, emailTag, uriTag)

	// The path leads from the leaf to the root. A path of one is a trusted leaf.
	var path []*certificate
	var issuer *certificate
	for depth := pick(g, 0, 1, 1, 1, 1, 2, 2, 2, 3); depth >= 0; depth-- {
		issuer = g.certificate(g.name(depth), g.key(), issuer, depth > 0)
		path = slices.Insert(path, 0, issuer)
	}
	trusted, sent := slices.Clone(path[len(path)-1:]), slices.Clone(path[:max(1, len(path)-1)])

	// Offer a second path, through a CA with the same name and possibly the same key.
	if len(path) > 1 && g.chance(20) {
		twin := pick(g, path[1:]...)
		other := g.certificate(twin.subject, pick(g, twin.key, g.key()), pick(g, append(path[1:len(path):len(path)], nil)...), true)
		if g.chance(30) {
			trusted = slices.Insert(trusted, g.IntN(2), other)
		} else {
			sent = slices.Insert(sent, 1+g.IntN(len(sent)), other)
		}
	}
	if len(sent) > 1 && g.chance(3) {
		sent = sent[:len(sent)-1]
	}

	// Mutate before signing, or the signature check would hide every other difference.
	if !g.mayBeOdd && g.chance(65) {
		victim := pick(g, slices.Concat(trusted, sent)...)
		for range pick(g, 1, 1, 1, 2) {
			g.mutate(pick(g, victim.fields, victim.extensions))
		}
	}
	encoded := map[*certificate][]byte{}
	encode := func(certificates []*certificate) (all [][]byte) {
		for _, c := range certificates {
			if encoded[c] == nil {
				signature := &node{tag: 3, data: append([]byte{0}, c.sign(c.fields.encode())...)}
				outer := sequence(c.fields, c.algorithm, signature)
				if g.odd(3) {
					g.mutate(pick(g, signature, signature, outer))
				}
				encoded[c] = outer.encode()
			}
			all = append(all, encoded[c])
		}
		return all
	}
	return encode(trusted), encode(sent), g.host(path[0])
}

// host returns a name to verify the leaf for, or none.
func (g *generator) host(leaf *certificate) string {
	if len(leaf.hosts) == 0 || g.chance(65) {
		return ""
	}
	host := pick(g, leaf.hosts...)
	return pick(g, host, host, strings.ToUpper(host), host+".", "["+host+"]", g.word(domains), g.word(addresses),
		strings.Replace(host, "*", "x", 1), strings.Replace(host, "*", "x.y", 1), strings.TrimPrefix(host, "*."))
}

func (g *generator) name(depth int) *node {
	attribute := func(kind int, value *node) *node { return parent(0x31, sequence(oid(2, 5, 4, kind), value)) }
	commonName := fmt.Sprint("level ", depth)
	name := sequence(attribute(3, text(pick[byte](g, 12, 19, 20, 22), commonName)))
	if g.chance(20) {
		value := pick(g, text(12, "é"), text(20, "\xe9_"), text(30, "\x00r\x00\xe9"), text(18, "1 2"), text(19, "*&"))
		name.children = append(name.children, attribute(pick(g, 3, 10), value))
	}
	return name
}

// time returns the start (sign -1) or the end (sign 1) of a validity period.
func (g *generator) time(sign time.Duration) *node {
	distance := pick(g, 0, time.Hour, 30*365*24*time.Hour, 70*365*24*time.Hour)
	if g.chance(1) {
		distance = -time.Second
	}
	moment := now.Add(sign * distance)
	switch {
	case g.odd(2):
		layout := pick(g, "0601021504Z", "060102150405+0100", "060102150405-0030", "060102150405", "060102150460Z", "060231150405Z")
		return pick(g, text(23, moment.Format(layout)), text(24, "20"+moment.Format(layout)), text(24, moment.Format("20060102150405")+".5Z"))
	case moment.Year() >= 2050 || g.chance(10):
		return text(24, moment.Format("20060102150405Z"))
	default:
		return text(23, moment.Format("060102150405Z"))
	}
}

// certificate returns a certificate that is self-signed if issuer is nil.
func (g *generator) certificate(subject *node, key crypto.Signer, issuer *certificate, isCA bool) *certificate {
	c := &certificate{key: key, subject: subject}
	if issuer == nil {
		issuer = c
	}
	signingKey := issuer.key
	if g.chance(1) {
		signingKey = g.key()
	}
	c.algorithm, c.sign = g.signer(signingKey)
	c.extensions = sequence(g.extensions(c, isCA)...)

	c.fields = sequence(parent(0xa0, marshal(2)), marshal(g.Int64()), c.algorithm, issuer.subject,
		sequence(g.time(-1), g.time(1)), subject, publicKeyInfo(key), parent(0xa3, c.extensions))
	if g.chance(3) {
		// Version 1 has neither a version field nor extensions.
		c.fields.children = c.fields.children[1:7]
	} else if g.odd(3) {
		c.fields.children[0] = parent(0xa0, marshal(pick(g, 0, 1, 3)))
	}
	return c
}

func (g *generator) extensions(c *certificate, isCA bool) (all []*node) {
	add := func(id *node, isCritical bool, value *node) {
		extension := sequence(id, parent(4, value))
		if isCritical {
			extension.children = slices.Insert(extension.children, 1, marshal(true))
		}
		all = append(all, extension)
	}
	standard := func(last int) *node { return oid(2, 5, 29, last) }
	policy := func() *node { return pick(g, oid(1, 2, 3), oid(1, 2, 4), oid(2, 5, 29, 32, 0)) }
	url := func() *node { return text(uriTag, "http://example/ca") }

	if isCA && !g.chance(2) || g.chance(30) {
		constraints := sequence()
		if isCA != g.chance(2) {
			constraints.children = append(constraints.children, marshal(true))
		}
		if g.chance(20) {
			constraints.children = append(constraints.children, marshal(g.IntN(4)))
		}
		add(standard(19), g.chance(80), constraints)
	}
	if g.chance(40) {
		bits := pick(g, "\x02\x04", "\x01\x06", "\x01\x86", "\x02\xa4")
		if g.chance(8) {
			bits = pick(g, "\x07\x80", "\x01\x02", "\x07\x00\x80", "\x06\x00\x40", "\x00")
		}
		add(standard(15), g.chance(80), text(3, bits))
	}
	if g.chance(20) {
		usage := func(last int) *node { return oid(1, 3, 6, 1, 5, 5, 7, 3, last) }
		usages := g.some(4, func() *node {
			return pick(g, usage(1), usage(2), usage(2), usage(3), oid(2, 5, 29, 37, 0), oid(1, 2, 3))
		})
		add(standard(37), g.chance(20), sequence(usages...))
	}
	if !isCA && (g.focus != 0 || g.chance(80)) || g.chance(5) {
		add(standard(17), g.chance(20), sequence(g.some(2, func() *node { return g.alternativeName(c) })...))
	}
	if isCA && g.focus != 0 && g.chance(65) || g.chance(5) {
		constraints := sequence()
		for _, tag := range pick(g, []byte{0xa0}, []byte{0xa1}, []byte{0xa0, 0xa1}) {
			subtrees := g.some(3, func() *node { return sequence(g.subtree()) })
			constraints.children = append(constraints.children, parent(tag, subtrees...))
		}
		add(standard(30), g.chance(60), constraints)
	}

	if g.chance(20) {
		add(standard(14), g.odd(5), text(4, pick(g, "a", "b")))
		add(standard(35), g.odd(5), sequence(text(0x80, pick(g, "a", "b"))))
	}
	if g.chance(10) {
		add(standard(31), g.chance(20), sequence(sequence(parent(0xa0, parent(0xa0, url())))))
		add(oid(1, 3, 6, 1, 5, 5, 7, 1, 1), g.odd(10), sequence(sequence(oid(1, 3, 6, 1, 5, 5, 7, 48, 2), url())))
	}
	if g.chance(10) {
		add(standard(32), g.chance(50), sequence(sequence(policy()), sequence(oid(1, 2, 5))))
	}
	if g.chance(4) {
		add(standard(54), g.chance(80), marshal(g.IntN(2)))
	}
	if g.odd(3) {
		add(standard(36), g.chance(50), sequence(text(pick[byte](g, 0x80, 0x81), pick(g, "\x00", "\x01", "\x05", ""))))
	}
	if g.odd(2) {
		add(standard(33), g.chance(50), sequence(sequence(policy(), policy())))
	}
	if g.chance(6) {
		// Go knows none of these: a private one, the issuer's names, and Netscape's certificate
		// type.
		add(pick(g, oid(1, 2, 3), standard(18), oid(2, 16, 840, 1, 113730, 1, 1)), g.chance(25), pick(g, sequence(url()), text(3, "\x06\xc0")))
	}
	g.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func (g *generator) nameTag() byte {
	if g.focus != 0 && g.chance(85) {
		return g.focus
	}
	return pick[byte](g, dnsTag, dnsTag, dnsTag, ipTag, ipTag, emailTag, uriTag, 0xa4)
}

func (g *generator) alternativeName(c *certificate) *node {
	switch tag := g.nameTag(); tag {
	case dnsTag:
		c.hosts = append(c.hosts, g.word(domains))
		return text(tag, c.hosts[len(c.hosts)-1])
	case ipTag:
		address := netip.MustParseAddr(g.word(addresses))
		c.hosts = append(c.hosts, address.String())
		return &node{tag: tag, data: address.AsSlice()}
	case emailTag:
		return text(tag, g.word(localParts)+g.word(domains))
	case uriTag:
		return text(tag, strings.Replace(g.word(uris), "HOST", g.word(domains), 1))
	default:
		return parent(tag, g.name(0))
	}
}

func (g *generator) subtree() *node {
	domain := pick(g, "example", "example", ".example", "a.example", ".a.example", "B.example", "other", "")
	if g.odd(5) {
		domain = g.word(domains)
	}

	switch tag := g.nameTag(); tag {
	case ipTag:
		network := netip.MustParsePrefix(g.word(networks))
		mask := net.CIDRMask(network.Bits(), network.Addr().BitLen())
		return &node{tag: tag, data: append(network.Addr().AsSlice(), mask...)}
	case emailTag:
		return text(tag, pick(g, domain, domain, g.word(localParts)+g.word(domains)))
	case dnsTag, uriTag:
		return text(tag, domain)
	default:
		return parent(tag, g.name(0))
	}
}
