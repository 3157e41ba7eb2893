package main

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	_ "crypto/md5"
	"crypto/rsa"
	"crypto/x509"
	"math/big"
	"slices"
)

// Read fills the buffer from the seed, so that keys and signatures are reproducible.
func (g *generator) Read(buffer []byte) (int, error) {
	for i := range buffer {
		buffer[i] = byte(g.IntN(256))
	}
	return len(buffer), nil
}

func (g *generator) bytes(count int) []byte {
	buffer := make([]byte, count)
	must(g.Read(buffer))
	return buffer
}

func (g *generator) makeKeys() {
	for range 16 {
		g.fastKeys = append(g.fastKeys, ed25519.NewKeyFromSeed(g.bytes(ed25519.SeedSize)))
	}
	for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P256(), elliptic.P384(), elliptic.P521()} {
		scalar := append([]byte{0}, g.bytes((curve.Params().BitSize-1)/8)...)
		g.otherKeys = append(g.otherKeys, must(ecdsa.ParseRawPrivateKey(curve, scalar)))
	}
	g.otherKeys = append(g.otherKeys, g.rsaKey(768, 65537), g.rsaKey(1024, 3), g.rsaKey(2048, 65537))
}

func (g *generator) rsaKey(bits, exponent int) *rsa.PrivateKey {
	one, e := big.NewInt(1), big.NewInt(int64(exponent))
	prime := func() *big.Int {
		for {
			candidate := g.bytes(bits / 16)
			candidate[0] |= 0xc0
			p := new(big.Int).SetBytes(candidate)
			if new(big.Int).Mod(p, e).Cmp(one) != 0 && p.ProbablyPrime(0) {
				return p
			}
		}
	}
	p, q := prime(), prime()
	totient := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
	key := &rsa.PrivateKey{
		PublicKey: rsa.PublicKey{N: new(big.Int).Mul(p, q), E: exponent},
		D:         new(big.Int).ModInverse(e, totient),
		Primes:    []*big.Int{p, q},
	}
	key.Precompute()
	return key
}

func (g *generator) key() crypto.Signer {
	if g.chance(8) {
		return pick(g, g.otherKeys...)
	}
	return pick(g, g.fastKeys...)
}

func publicKeyInfo(key crypto.Signer) *node {
	info := unmarshal(must(x509.MarshalPKIXPublicKey(key.Public())))
	if _, isRSA := key.(*rsa.PrivateKey); isRSA {
		bits := info.children[1]
		bits.data, bits.children = []byte{0}, []*node{unmarshal(bits.data[1:])}
	}
	return info
}

func hashAlgorithm(hash crypto.Hash) *node {
	components := map[crypto.Hash][]int{
		crypto.MD5:    {1, 2, 840, 113549, 2, 5},
		crypto.SHA1:   {1, 3, 14, 3, 2, 26},
		crypto.SHA256: {2, 16, 840, 1, 101, 3, 4, 2, 1},
		crypto.SHA384: {2, 16, 840, 1, 101, 3, 4, 2, 2},
		crypto.SHA512: {2, 16, 840, 1, 101, 3, 4, 2, 3},
	}
	return sequence(oid(components[hash]...), text(5, ""))
}

// signer picks a signature algorithm for the key, possibly a weak one.
func (g *generator) signer(key crypto.Signer) (algorithm *node, sign func([]byte) []byte) {
	hash := pick(g, crypto.SHA256, crypto.SHA256, crypto.SHA384, crypto.SHA512, crypto.SHA1)
	digest := func(message []byte) []byte {
		state := hash.New()
		state.Write(message)
		return state.Sum(nil)
	}

	switch key := key.(type) {
	case *ecdsa.PrivateKey:
		suffix := map[crypto.Hash][]int{crypto.SHA1: {1}, crypto.SHA256: {3, 2}, crypto.SHA384: {3, 3}, crypto.SHA512: {3, 4}}
		return sequence(oid(append([]int{1, 2, 840, 10045, 4}, suffix[hash]...)...)),
			func(message []byte) []byte { return must(key.Sign(nil, digest(message), hash)) }
	case *rsa.PrivateKey:
		pkcs1 := func(last int) *node { return oid(1, 2, 840, 113549, 1, 1, last) }
		if key.Size() >= 256 && g.chance(40) {
			options := &rsa.PSSOptions{SaltLength: pick(g, hash.Size(), hash.Size(), 20), Hash: hash}
			parameters := sequence(
				parent(0xa0, hashAlgorithm(hash)),
				parent(0xa1, sequence(pkcs1(8), hashAlgorithm(hash))),
				parent(0xa2, marshal(pick(g, hash.Size(), options.SaltLength))))
			return sequence(pkcs1(10), parameters),
				func(message []byte) []byte { return must(key.Sign(g, digest(message), options)) }
		}

		if g.chance(10) {
			hash = crypto.MD5
		}
		last := map[crypto.Hash]int{crypto.MD5: 4, crypto.SHA1: 5, crypto.SHA256: 11, crypto.SHA384: 12, crypto.SHA512: 13}
		// crypto/rsa refuses to sign with a short key.
		return sequence(pkcs1(last[hash]), text(5, "")), func(message []byte) []byte {
			info := sequence(hashAlgorithm(hash), &node{tag: 4, data: digest(message)}).encode()
			padded := slices.Concat([]byte{1}, bytes.Repeat([]byte{0xff}, key.Size()-len(info)-3), []byte{0}, info)
			return new(big.Int).Exp(new(big.Int).SetBytes(padded), key.D, key.N).FillBytes(make([]byte, key.Size()))
		}
	default:
		algorithm := sequence(oid(1, 3, 101, 112))
		if g.odd(1) {
			algorithm.children = append(algorithm.children, text(5, ""))
		}
		return algorithm, func(message []byte) []byte { return must(key.Sign(nil, message, crypto.Hash(0))) }
	}
}
