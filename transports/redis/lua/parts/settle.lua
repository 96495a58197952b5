-- Runs the settles in order.
-- `kinds` has one character for each settle. The arguments start at `at`: the member, then
-- `rest[kind]` more. Returns one character for each ('1', '0', or 'e' for an error), and the error
-- texts.
local function settle(kinds, at, rest, run)
  local results, errors = {}, {}
  for i = 1, #kinds do
    local kind = string.sub(kinds, i, i)
    local result = run(kind, ARGV[at], ARGV[at + 1], ARGV[at + 2])
    if failed(result) then
      errors[#errors + 1] = result.err
      result = 'e'
    end
    results[i] = result
    at = at + 1 + rest[kind]
  end
  return table.concat(results), errors
end
