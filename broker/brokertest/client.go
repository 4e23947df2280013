package brokertest

import (
	"github.com/klauspost/compress/zstd"
	"github.com/twmb/franz-go/pkg/kgo"
)

// ClientOptions returns the options with which a franz-go client works in virtual time, followed by more.
func ClientOptions(more ...kgo.Opt) []kgo.Opt {
	return append([]kgo.Opt{kgo.Dialer(Dial), kgo.WithDecompressor(decompressor{kgo.DefaultDecompressor()})}, more...)
}

// decompressor replaces franz-go's zstd decoder, whose finalizer would run outside virtual time.
type decompressor struct{ others kgo.Decompressor }

func (d decompressor) Decompress(compressed []byte, codec kgo.CompressionCodecType) ([]byte, error) {
	if codec != kgo.CodecZstd {
		return d.others.Decompress(compressed, codec)
	}
	decoder, err := zstd.NewReader(nil)
	if err != nil {
		return nil, err
	}
	defer decoder.Close()
	return decoder.DecodeAll(compressed, nil)
}
