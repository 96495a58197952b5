-- Appends the error messages of failed settlements to the reply, and returns from the script.
-- needs: reply, errors
for _, text in ipairs(errors) do
  reply[#reply + 1] = text
end
return reply
