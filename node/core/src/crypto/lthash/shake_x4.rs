//! Computes SHAKE128 (FIPS 202) of four short messages at once. The layout lets the compiler put each message in one lane of a
//! vector register. The state hash needs 13 permutations per element, and no library in safe Rust runs them in parallel.

use multiversion::multiversion;

pub const MESSAGES: usize = 4;
/// Bytes that one permutation absorbs or yields.
pub const RATE_BYTES: usize = 168;
/// SHAKE's domain separation bits, followed by the first bit of the padding (FIPS 202 §B.2).
const PADDING_FIRST_BYTE: u8 = 0x1f;
const PADDING_LAST_BYTE: u8 = 0x80;

/// The Keccak states of all messages, indexed first by word (25 per state) and then by message.
type States = [[u64; MESSAGES]; 25];

/// The rotation offsets of step ρ, indexed by x + 5y (FIPS 202 §3.2.2).
const ROTATIONS: [u32; 25] =
    [0, 1, 62, 28, 27, 36, 44, 6, 55, 20, 3, 10, 43, 25, 39, 41, 45, 15, 21, 8, 18, 2, 61, 56, 14];
/// The constants of step ι, from the shift register of §3.2.5.
const ROUND_CONSTANTS: [u64; 24] = {
    let mut constants = [0; 24];
    let mut register = 1_u16;
    let mut step = 0;
    while step < 24 * 7 {
        constants[step / 7] |= (register as u64 & 1) << ((1 << (step % 7)) - 1);
        register = if register & 0x80 == 0 { register << 1 } else { (register << 1) ^ 0x171 };
        step += 1;
    }
    constants
};

/// Fills each output with the hash of its message.
///
/// # Panics
/// If a message has [`RATE_BYTES`] or more.
pub fn shake128<const BYTES: usize>(messages: [&[u8]; MESSAGES], outputs: &mut [[u8; BYTES]; MESSAGES]) {
    let mut states = [[0; MESSAGES]; 25];
    for (at, message) in messages.into_iter().enumerate() {
        let mut block = [0; RATE_BYTES];
        block[..message.len()].copy_from_slice(message);
        block[message.len()] = PADDING_FIRST_BYTE;
        block[RATE_BYTES - 1] |= PADDING_LAST_BYTE;
        for (words, bytes) in states.iter_mut().zip(block.as_chunks().0) {
            words[at] = u64::from_le_bytes(*bytes);
        }
    }

    const { assert!(BYTES.is_multiple_of(8)) };
    for start in (0..BYTES).step_by(RATE_BYTES) {
        permute(&mut states);
        for (at, output) in outputs.iter_mut().enumerate() {
            for (bytes, words) in output[start..].as_chunks_mut().0.iter_mut().zip(&states[..RATE_BYTES / 8]) {
                *bytes = words[at].to_le_bytes();
            }
        }
    }
}

/// Keccak-f\[1600\]. It is compiled once for each of these instruction sets, and the best version that the CPU supports is used.
#[multiversion(targets("x86_64+avx512f+avx512vl", "x86_64+avx2"))]
fn permute(states: &mut States) {
    let mut between = [[0; MESSAGES]; 25];
    for [first, second] in ROUND_CONSTANTS.as_chunks().0 {
        run_round(states, &mut between, *first);
        run_round(&between, states, *second);
    }
}

/// Repeats a statement for the values 0 to 4. The compiler vectorizes the enclosing loop only if the code is unrolled.
macro_rules! five_times {
    ($index:ident, $body:expr) => {
        five_times!($index, $body, 0 1 2 3 4)
    };
    ($index:ident, $body:expr, $($value:literal)*) => {{
        $({
            let $index: usize = $value;
            $body;
        })*
    }};
}

#[inline(always)]
fn run_round(from: &States, to: &mut States, constant: u64) {
    for at in 0..MESSAGES {
        let mut parities = [0; 5];
        let mut theta = [0; 5];
        let mut row = [0; 5];
        five_times!(x, five_times!(y, parities[x] ^= from[x + 5 * y][at]));
        five_times!(x, theta[x] = parities[(x + 4) % 5] ^ parities[(x + 1) % 5].rotate_left(1));

        five_times!(y, {
            // Step π takes the word for (x, y) from (x + 3y, x).
            five_times!(x, {
                let column = (x + 3 * y) % 5;
                let source = column + 5 * x;
                row[x] = (from[source][at] ^ theta[column]).rotate_left(ROTATIONS[source]);
            });
            five_times!(x, to[x + 5 * y][at] = row[x] ^ (!row[(x + 1) % 5] & row[(x + 2) % 5]));
        });

        to[0][at] ^= constant;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shake::{ExtendableOutput, Shake128, Update, XofReader};

    #[test]
    fn every_length_in_every_place_agrees_with_the_library() {
        let text: Vec<u8> = (0..2 * RATE_BYTES).map(|at| (at * 37 + 11) as u8).collect();
        for length in 0..RATE_BYTES {
            let messages = std::array::from_fn(|at| &text[at..][..(length + 41 * at) % RATE_BYTES]);
            let mut outputs = [[0; 2_048]; MESSAGES];
            shake128(messages, &mut outputs);
            for (message, output) in messages.into_iter().zip(outputs) {
                let mut expected = [0; 2_048];
                Shake128::default().chain(message).finalize_xof().read(&mut expected);
                assert_eq!(output, expected, "{} bytes", message.len());
            }
        }
    }
}
