-- Calls `run` for each settlement, in order. `kinds` has one letter per settlement. The arguments
-- start at ARGV[at], and each settlement has its member followed by `rest[kind]` more. Returns a
-- string with one result per settlement ('1' done, '0' reservation gone, 'e' failed), and the list
-- of error messages.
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
